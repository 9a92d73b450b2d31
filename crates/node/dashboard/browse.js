// The topic tree and the live tail, for the Topics view.

import { rateCells } from "./activity.js";
import { stream } from "./api.js";
import {
  bytes,
  count,
  ErrorMessage,
  html,
  Incomplete,
  Pager,
  Table,
  useInterval,
  usePaged,
  useParameter,
  useState,
} from "./parts.js";

const MESSAGES_MAX = 100;

function Tail({ filter, stop }) {
  const [messages, setMessages] = useState();
  const [error, setError] = useState();
  const add = (batch) =>
    setMessages((old) => [...batch.reverse(), ...(old ?? [])].slice(0, MESSAGES_MAX));
  useInterval(async (signal) => {
    try {
      await stream("POST", "topics/tail", { body: { filter }, signal }, add);
      setError({ message: "The node has ended the tail." });
    } catch (error) {
      if (error.name !== "AbortError") {
        setError(error);
      }
    }
  }, 0);
  const head = ["Time", "Topic", "Size", "Payload"];
  const rows = (messages ?? []).map(({ data }) => [
    new Date(data.at).toLocaleTimeString(),
    html`<code>${data.topic}</code>`,
    bytes(data.payload_bytes),
    html`<code>${data.preview}</code>`,
  ]);
  const empty = messages ? "Waiting for messages." : "Subscribing…";
  return html`<h3>Live messages on <code>${filter}</code></h3>
    <div class="buttons"><button type="button" onClick=${stop}>Stop tail</button></div>
    <${ErrorMessage} error=${error} />
    <${Table} label="Live messages" head=${head} rows=${rows} empty=${empty} />`;
}

/** `prefix` is the parent with its separator, because a topic level may be empty. */
function Level({ prefix, open, tail }) {
  const parent = prefix ? `?parent=${encodeURIComponent(prefix.slice(0, -1))}` : "";
  const list = usePaged(`topics${parent}`);
  const { data, error } = list;
  const link = (topic) =>
    html`<button type="button" class="link" onClick=${() => open(`${topic}/`)}>${topic}/</button>`;
  const head = ["Topic", "Retained", "Messages/s", "Bytes/s", ""];
  const rows = (data?.topics ?? []).map((branch) => [
    branch.has_children ? link(branch.topic) : html`<code>${branch.topic}</code>`,
    count(branch.retained),
    ...rateCells(branch.rate),
    tail && html`<button type="button" onClick=${() => tail(`${branch.topic}/#`)}>Tail</button>`,
  ]);
  const empty = "No retained messages and no recent traffic.";
  return html`<${ErrorMessage} error=${error} />
    <${Incomplete} nodes=${data?.incomplete} />
    ${data?.is_exact === false && html`<p class="warn">There are too many topics to count all.</p>`}
    ${data && html`<${Table} label="Topic tree" head=${head} rows=${rows} empty=${empty} />`}
    ${(list.cursors.length > 0 || data?.next_cursor) && html`<${Pager} list=${list} />`}`;
}

export function TopicTree({ role }) {
  const [prefix, setPrefix] = useParameter("below");
  const [filter, setFilter] = useState();
  const tail = role === "viewer" ? undefined : setFilter;
  const up = () => setPrefix(prefix.replace(/[^/]*\/$/, ""));
  return html`<h2>Topics ${prefix && html`below <code>${prefix}</code>`}</h2>
    <div class="buttons">
      ${prefix && html`<button type="button" onClick=${up}>Parent</button>`}
      ${tail && html`<button type="button" onClick=${() => tail(`${prefix}#`)}>Tail all</button>`}
    </div>
    ${filter && html`<${Tail} key=${filter} filter=${filter} stop=${() => setFilter(undefined)} />`}
    <${Level} key=${`below ${prefix}`} prefix=${prefix} open=${setPrefix} tail=${tail} />`;
}
