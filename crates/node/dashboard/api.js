// Asks the node that this page comes from.

const TOKEN = "holdfast-token";

/** What a node refused, or that it does not answer (status 0). */
export class Refused extends Error {
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }
}

export function setToken(token) {
  if (token) {
    sessionStorage.setItem(TOKEN, token);
  } else {
    sessionStorage.removeItem(TOKEN);
  }
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

/** The answer to a request, whatever its body is. */
export async function send(method, path, { body, signal } = {}) {
  const headers = {};
  const token = sessionStorage.getItem(TOKEN);
  if (token) {
    headers.authorization = `Bearer ${token}`;
  }
  if (body !== undefined) {
    headers["content-type"] = "application/json";
    body = JSON.stringify(body);
  }
  let response;
  try {
    response = await fetch(path, { method, headers, body, signal, cache: "no-store" });
  } catch (error) {
    if (error.name === "AbortError") {
      throw error;
    }
    throw new Refused(0, "This node does not answer.");
  }
  if (response.ok) {
    return response;
  }
  const text = await response.text();
  let detail = `status ${response.status}`;
  try {
    detail = JSON.parse(text).detail ?? detail;
  } catch {
    // Something between us and the node has answered.
  }
  const refused = new Refused(response.status, detail);
  if (response.status === 401) {
    dispatchEvent(new CustomEvent("token-needed", { detail: refused }));
  }
  throw refused;
}

/** The JSON that a route of the API answers with. */
export async function ask(method, path, options) {
  const response = await send(method, `api/v1/${path}`, options);
  return response.json();
}

/** `a=b&c=d` of the parameters that have a value. */
export function query(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== "");
  return new URLSearchParams(given).toString();
}
