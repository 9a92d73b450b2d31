// Clients: found by name and by what their sessions have, and each of them alone.

import { ask, query } from "./api.js";
import { Action, Problem, Table, bytes, count, duration, html, usePolled, useState } from "./parts.js";

const PAGE = 50;
/** What the API's filter takes, in words. */
const KINDS = [
  ["", "all"],
  ["connected=true", "connected"],
  ["connected=false", "away"],
  ["queued=1", "with messages waiting"],
  ["offline=86400", "away for a day"],
];
/** Heads, and what the first click on each sorts by. */
const COLUMNS = [
  ["Client", "client"],
  ["User", "user"],
  ["Node", "node"],
  ["Waiting", "-queued"],
  ["In flight", "-in_flight"],
  ["Away for", "-offline"],
];

const reversed = (order) => (order.startsWith("-") ? order.slice(1) : `-${order}`);

/** A name with nothing that the filter would read as its own. */
function pattern(text) {
  return text.replace(/[,=]/g, "?");
}

export function Clients() {
  const [text, setText] = useState("");
  const [kind, setKind] = useState("");
  const [cursors, setCursors] = useState([]);
  const [order, setOrder] = useState("client");
  const filter = [text && `client=*${pattern(text)}*`, kind].filter(Boolean).join(",");
  // Only a sorted search looks at every client at once; without a filter the order of the ids is free.
  const sort = filter || order !== "client" ? order : undefined;
  const path = `clients?${query({ limit: PAGE, filter, sort, cursor: cursors.at(-1) })}`;
  const { data, error, previous } = usePolled(path);
  // The table stays until the next one has come, and with it the keyboard's focus.
  const shown = data ?? previous;
  const search = (set) => (event) => {
    set(event.target.value);
    setCursors([]);
  };
  const head = COLUMNS.map(([name, first]) => {
    const choose = () => {
      setOrder(order === first ? reversed(first) : first);
      setCursors([]);
    };
    const arrow = order.startsWith("-") ? " ↓" : " ↑";
    const isChosen = order === first || order === reversed(first);
    return html`<button type="button" class="sort" onClick=${choose}>${name}${isChosen ? arrow : ""}</button>`;
  });
  const rows = (shown?.clients ?? []).map((client) => [
    html`<a href=${`#/clients/${encodeURIComponent(client.client_id)}`}>${client.client_id || "(no name)"}</a>`,
    client.user,
    client.node ?? html`<span class="quiet">away</span>`,
    count(client.session?.queued),
    count(client.session?.in_flight),
    duration(client.session?.offline_s),
  ]);
  return html`<form class="search" onSubmit=${(event) => event.preventDefault()}>
      <label>Client <input type="search" value=${text} onInput=${search(setText)} placeholder="part of its id" /></label>
      <label
        >Show
        <select value=${kind} onChange=${search(setKind)}>
          ${KINDS.map(([value, name]) => html`<option value=${value}>${name}</option>`)}
        </select>
      </label>
    </form>
    <${Problem} error=${error} />
    ${shown &&
    html`<${Table} label="Clients" head=${head} rows=${rows} empty="No client is like that." />
      <div class="buttons">
        <button type="button" disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>
          Previous
        </button>
        <button
          type="button"
          disabled=${!shown.next_cursor}
          onClick=${() => data && setCursors([...cursors, data.next_cursor])}
        >
          Next
        </button>
      </div>`}`;
}

/** Where a message is on its way to a client. */
const STATES = {
  queued: "waits",
  awaiting_puback: "sent, waits for PUBACK",
  awaiting_pubrec: "sent, waits for PUBREC",
  awaiting_pubcomp: "received, waits for PUBCOMP",
};

function Messages({ id }) {
  const { data, error } = usePolled(`sessions/${id}/queue?limit=${PAGE}`);
  const rows = (data?.queue ?? []).map((message) => [
    STATES[message.state],
    message.packet_id,
    message.topic,
    message.qos,
    bytes(message.payload_bytes),
  ]);
  return html`<h2>Messages for it</h2>
    <${Problem} error=${error} />
    <${Table} label="Messages" head=${["State", "Packet id", "Topic", "QoS", "Size"]} rows=${rows} />
    ${data?.next_cursor && html`<p class="quiet">These are the first ${PAGE}.</p>`}`;
}

function Subscriptions({ id }) {
  const { data, error } = usePolled(`sessions/${id}/subscriptions`);
  const rows = (data?.subscriptions ?? []).map((one) => [html`<code>${one.filter}</code>`, one.qos]);
  return html`<h2>Subscriptions</h2>
    <${Problem} error=${error} />
    <${Table} label="Subscriptions" head=${["Filter", "QoS"]} rows=${rows} />`;
}

function facts({ user, node, connection, session, losses, last_end: end }) {
  const until = session ? (session.expiry_interval_s === null ? "for ever" : duration(session.expiry_interval_s)) : "";
  return [
    ["User", user ?? "none"],
    ["Connected to", node ? `node ${node}, since ${connection?.since ?? "?"}` : "no node"],
    ["Last connection ended", end && `${end.at.slice(0, 19).replace("T", " ")} on node ${end.node}: ${end.reason}`],
    ["From", connection && `${connection.address}, ${connection.protocol}, listener ${connection.listener}`],
    ["Keep alive", connection && duration(connection.keep_alive_s)],
    ["Received, sent", connection && `${bytes(connection.bytes_received)}, ${bytes(connection.bytes_sent)}`],
    ["Session", session ? `kept ${until} after its connection` : "ends with its connection"],
    ["Messages waiting", session && `${count(session.queued)}, with ${bytes(session.queued_bytes)}`],
    ["Begun to send", session?.awaiting_pubrel > 0 && `${session.awaiting_pubrel} messages at QoS 2`],
    ["Lost", losses.dropped + losses.refused > 0 && `${losses.dropped + losses.refused}: ${losses.last_reason}`],
  ].filter(([, value]) => value);
}

export function Client({ name, role }) {
  const id = encodeURIComponent(name);
  const { data, error, refresh } = usePolled(`clients/${id}`);
  const close = () => ask("DELETE", `clients/${id}`);
  const end = () => ask("DELETE", `sessions/${id}`);
  return html`<p><a href="#/clients">All clients</a></p>
    <h1>${name}</h1>
    <${Problem} error=${error} />
    ${data &&
    html`<dl>${facts(data).map(([term, value]) => html`<div><dt>${term}</dt><dd>${value}</dd></div>`)}</dl>
      <div class="buttons">
        ${role !== "viewer" &&
        data.connected &&
        html`<${Action}
          name="Close connection"
          question="It may connect again at once, and goes on with its session."
          run=${close}
          done=${refresh}
        />`}
        ${role === "admin" &&
        html`<${Action}
          name="End session"
          danger
          question=${`Its subscriptions and ${count(data.session?.queued ?? 0)} waiting messages are deleted.`}
          run=${end}
          done=${refresh}
        />`}
      </div>
      <${Subscriptions} id=${id} />
      ${data.session && html`<${Messages} id=${id} />`}`}`;
}
