// Client for the admin API of the node that serves the dashboard.

const TOKEN_KEY = "holdfast-token";

/** An error response, or a network failure (status 0). */
export class ApiError extends Error {
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }
}

export function setToken(token) {
  if (token) {
    sessionStorage.setItem(TOKEN_KEY, token);
  } else {
    sessionStorage.removeItem(TOKEN_KEY);
  }
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN_KEY) !== null;
}

/** Sends an authenticated request and returns the response, or throws an `ApiError`. */
export async function send(method, path, { body, signal } = {}) {
  const headers = {};
  const token = sessionStorage.getItem(TOKEN_KEY);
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
    throw new ApiError(0, "Cannot reach this node.");
  }
  if (response.ok) {
    return response;
  }
  const text = await response.text();
  let detail = `Request failed with HTTP status ${response.status}.`;
  try {
    detail = JSON.parse(text).detail ?? detail;
  } catch {
    // Not JSON: the response came from a proxy.
  }
  const error = new ApiError(response.status, detail);
  if (response.status === 401) {
    dispatchEvent(new CustomEvent("unauthorized", { detail: error }));
  }
  throw error;
}

/** Calls a route below `api/v1/` and returns the parsed JSON response. */
export async function request(method, path, options) {
  const response = await send(method, `api/v1/${path}`, options);
  return response.json();
}

/** Builds a query string, omitting empty parameters. */
export function query(parameters) {
  const given = Object.entries(parameters).filter(
    ([, value]) => value !== undefined && value !== "",
  );
  return new URLSearchParams(given).toString();
}
