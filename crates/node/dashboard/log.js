// What happens, as it happens.

import { send } from "./api.js";
import { Problem, Table, html, usePeriod, useState } from "./parts.js";

const KEPT = 200;
const TRY_AGAIN = 3000;

/** Calls `each(kind, data)` for every server-sent event; ends with the stream. */
async function follow(signal, each) {
  const response = await send("GET", "api/v1/events", { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) {
      return;
    }
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) {
      const lines = event.split("\n").map((line) => line.split(/: ?(.*)/s));
      const { event: kind, data } = Object.fromEntries(lines);
      if (data) {
        each(kind, JSON.parse(data));
      }
    }
  }
}

export function Log() {
  const [events, setEvents] = useState([]);
  const [error, setError] = useState();
  usePeriod(async (signal) => {
    try {
      setError(undefined);
      await follow(signal, (kind, data) => setEvents((known) => [{ kind, data }, ...known].slice(0, KEPT)));
    } catch (error) {
      if (error.name !== "AbortError") {
        setError(error);
      }
    }
  }, TRY_AGAIN);
  const rows = events.map(({ kind, data: { at, ...facts } }) => [
    at && new Date(at).toLocaleTimeString(),
    kind.replaceAll("_", " "),
    Object.entries(facts)
      .map(([name, value]) => `${name.replaceAll("_", " ")}: ${value}`)
      .join(", "),
  ]);
  return html`<p>Elections, nodes, take-overs and failed checks, from now on.</p>
    <${Problem} error=${error} />
    <${Table} label="Events" head=${["At", "What", ""]} rows=${rows} empty="Nothing has happened yet." />`;
}
