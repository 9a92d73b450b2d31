// The Events view: a live log of cluster events.

import { stream } from "./api.js";
import { displayName, ErrorMessage, html, Table, useInterval, useState } from "./parts.js";

const EVENTS_MAX = 200;
const RECONNECT_DELAY_MS = 3000;

export function Events() {
  const [events, setEvents] = useState([]);
  const [error, setError] = useState();
  useInterval(async (signal) => {
    try {
      // Each stream starts with the events that the node has kept.
      let latest = [];
      await stream("GET", "events?recent=true", { signal }, (batch) => {
        latest = [...batch.reverse(), ...latest].slice(0, EVENTS_MAX);
        setEvents(latest);
        setError(undefined);
      });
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
  const empty = "No events since this node started.";
  return html`<h2>Events</h2>
    <p>Leader elections, node status changes, session takeovers and failed health checks.</p>
    <${ErrorMessage} error=${error} />
    <${Table} label="Events" head=${head} rows=${rows} empty=${empty} />`;
}
