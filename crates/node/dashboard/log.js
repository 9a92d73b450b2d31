// The Events view: a live log of cluster events.

import { send } from "./api.js";
import { displayName, ErrorMessage, html, Table, useInterval, useState } from "./parts.js";

const EVENTS_MAX = 200;
const RECONNECT_DELAY_MS = 3000;

/** Calls `onEvent(kind, data)` for each server-sent event, and returns when the stream ends. */
async function streamEvents(signal, onEvent) {
  const response = await send("GET", "api/v1/events", { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) {
      return;
    }
    const events = (partial + value).split("\n\n");
    partial = events.pop();
    for (const event of events) {
      const lines = event.split("\n").map((line) => line.split(/: ?(.*)/s));
      const { event: kind, data } = Object.fromEntries(lines);
      if (data) {
        onEvent(kind, JSON.parse(data));
      }
    }
  }
}

export function Events() {
  const [events, setEvents] = useState([]);
  const [error, setError] = useState();
  const add = (kind, data) => setEvents((old) => [{ kind, data }, ...old].slice(0, EVENTS_MAX));
  useInterval(async (signal) => {
    try {
      setError(undefined);
      await streamEvents(signal, add);
    } catch (error) {
      if (error.name !== "AbortError") {
        setError(error);
      }
    }
  }, RECONNECT_DELAY_MS);
  const head = ["Time", "Event", "Details"];
  const rows = events.map(({ kind, data: { at, ...fields } }) => [
    at && new Date(at).toLocaleTimeString(),
    displayName(kind),
    Object.entries(fields)
      .map(([name, value]) => `${displayName(name)}: ${value}`)
      .join(", "),
  ]);
  const empty = "No events since this view was opened.";
  return html`<h2>Live events</h2>
    <p>Leader elections, node status changes, session takeovers and failed health checks.</p>
    <${ErrorMessage} error=${error} />
    <${Table} label="Events" head=${head} rows=${rows} empty=${empty} />`;
}
