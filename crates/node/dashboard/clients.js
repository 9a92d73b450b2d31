// The Clients view: a searchable list, and the details of one client.

import { request } from "./api.js";
import {
  Action,
  bytes,
  count,
  duration,
  ErrorMessage,
  html,
  PAGE_SIZE,
  Pager,
  plural,
  Table,
  usePaged,
  usePolled,
  useState,
} from "./parts.js";

/** Filter expressions of the API, with their labels. */
const STATUS_FILTERS = [
  ["", "All"],
  ["connected=true", "Connected"],
  ["connected=false", "Offline"],
  ["queued=1", "With queued messages"],
  ["offline=86400", "Offline for at least a day"],
];
/** Column headers, with the sort order that the first click selects. */
const COLUMNS = [
  ["Client ID", "client"],
  ["User", "user"],
  ["Node", "node"],
  ["Queued", "-queued"],
  ["In flight", "-in_flight"],
  ["Offline for", "-offline"],
];
const DELIVERY_STATES = {
  queued: "queued",
  awaiting_puback: "sent, awaiting PUBACK",
  awaiting_pubrec: "sent, awaiting PUBREC",
  awaiting_pubcomp: "received, awaiting PUBCOMP",
};

const reversed = (order) => (order.startsWith("-") ? order.slice(1) : `-${order}`);

/** Replaces the separators of the filter syntax with the single-character wildcard. */
function toPattern(text) {
  return text.replace(/[,=]/g, "?");
}

export function Clients() {
  const [text, setText] = useState("");
  const [status, setStatus] = useState("");
  const [order, setOrder] = useState("client");
  const filter = [text && `client=*${toPattern(text)}*`, status].filter(Boolean).join(",");
  // Only a sorted query scans all clients in one request. An unfiltered list is in ID order.
  const sort = filter || order !== "client" ? order : undefined;
  const list = usePaged("clients", { filter, sort });
  // Keep the old table while the next one loads, so that the keyboard focus is not lost.
  const shown = list.data ?? list.previous;
  const search = (set) => (event) => {
    set(event.target.value);
    list.rewind();
  };
  const head = COLUMNS.map(([name, initial]) => {
    const select = () => {
      setOrder(order === initial ? reversed(initial) : initial);
      list.rewind();
    };
    const arrow = order.startsWith("-") ? " ↓" : " ↑";
    const isSelected = order === initial || order === reversed(initial);
    return html`<button type="button" class="sort" onClick=${select}>
      ${name}${isSelected ? arrow : ""}
    </button>`;
  });
  const rows = (shown?.clients ?? []).map((client) => [
    html`<a href=${`#/clients/${encodeURIComponent(client.client_id)}`}>
      ${client.client_id || "(empty ID)"}
    </a>`,
    client.user,
    client.node ?? html`<span class="muted">offline</span>`,
    count(client.session?.queued),
    count(client.session?.in_flight),
    duration(client.session?.offline_s),
  ]);
  const table = html`
    <${Table} label="Clients" head=${head} rows=${rows} empty="No matching clients." />
    <${Pager} list=${list} />`;
  return html`<form class="search" onSubmit=${(event) => event.preventDefault()}>
      <label>
        Client ID
        <input type="search" value=${text} onInput=${search(setText)} placeholder="Search" />
      </label>
      <label>
        Status
        <select value=${status} onChange=${search(setStatus)}>
          ${STATUS_FILTERS.map(([value, name]) => html`<option value=${value}>${name}</option>`)}
        </select>
      </label>
    </form>
    <${ErrorMessage} error=${list.error} />
    ${shown && table}`;
}

function Queue({ id }) {
  const { data, error } = usePolled(`sessions/${id}/queue?limit=${PAGE_SIZE}`);
  const head = ["State", "Packet ID", "Topic", "QoS", "Size"];
  const rows = (data?.queue ?? []).map((message) => [
    DELIVERY_STATES[message.state],
    message.packet_id,
    message.topic,
    message.qos,
    bytes(message.payload_bytes),
  ]);
  return html`<h2>Message queue</h2>
    <${ErrorMessage} error=${error} />
    <${Table} label="Message queue" head=${head} rows=${rows} empty="No queued messages." />
    ${data?.next_cursor && html`<p class="muted">Showing the first ${PAGE_SIZE} messages.</p>`}`;
}

function Subscriptions({ id }) {
  const { data, error } = usePolled(`sessions/${id}/subscriptions`);
  const head = ["Topic filter", "QoS"];
  const rows = (data?.subscriptions ?? []).map(({ filter, qos }) => [
    html`<code>${filter}</code>`,
    qos,
  ]);
  return html`<h2>Subscriptions</h2>
    <${ErrorMessage} error=${error} />
    <${Table} label="Subscriptions" head=${head} rows=${rows} empty="No subscriptions." />`;
}

function sessionExpiry(session) {
  if (!session) {
    return "on disconnect";
  }
  const seconds = session.expiry_interval_s;
  return seconds === null ? "never" : `${duration(seconds)} after disconnect`;
}

/** Returns the `[label, value]` pairs that apply to a client. */
function properties({ user, node, connection, session, losses, last_end: end }) {
  const lost = losses.dropped + losses.refused;
  return [
    ["User", user ?? "none"],
    ["Status", node ? `connected to node ${node} since ${connection?.since ?? "?"}` : "offline"],
    [
      "Last disconnect",
      end && `${end.at.slice(0, 19).replace("T", " ")} on node ${end.node}: ${end.reason}`,
    ],
    [
      "Connection",
      connection &&
        `${connection.address}, ${connection.protocol}, listener ${connection.listener}`,
    ],
    ["Keep alive", connection && duration(connection.keep_alive_s)],
    [
      "Traffic",
      connection &&
        `${bytes(connection.bytes_received)} received, ${bytes(connection.bytes_sent)} sent`,
    ],
    ["Session expiry", sessionExpiry(session)],
    ["Queued messages", session && `${count(session.queued)} (${bytes(session.queued_bytes)})`],
    [
      "Awaiting PUBREL",
      session?.awaiting_pubrel > 0 && plural(session.awaiting_pubrel, "incoming QoS 2 message"),
    ],
    ["Lost messages", lost > 0 && `${count(lost)} (last reason: ${losses.last_reason})`],
  ].filter(([, value]) => value);
}

function ClientActions({ id, client, role, refresh }) {
  const queued = plural(client.session?.queued ?? 0, "queued message");
  const disconnect = html`<${Action}
    name="Disconnect"
    confirmation="Disconnect this client? It can reconnect immediately and resume its session."
    run=${() => request("DELETE", `clients/${id}`)}
    done=${refresh}
  />`;
  const deleteSession = html`<${Action}
    name="Delete session"
    danger
    confirmation=${`Delete this session, including its subscriptions and ${queued}?`}
    run=${() => request("DELETE", `sessions/${id}`)}
    done=${refresh}
  />`;
  return html`<div class="buttons">
    ${role !== "viewer" && client.connected && disconnect}
    ${role === "admin" && deleteSession}
  </div>`;
}

export function Client({ name, role }) {
  const id = encodeURIComponent(name);
  const { data, error, refresh } = usePolled(`clients/${id}`);
  const property = ([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`;
  const details =
    data &&
    html`<dl>${properties(data).map(property)}</dl>
      <${ClientActions} id=${id} client=${data} role=${role} refresh=${refresh} />
      <${Subscriptions} id=${id} />
      ${data.session && html`<${Queue} id=${id} />`}`;
  return html`<p><a href="#/clients">All clients</a></p>
    <h1>${name}</h1>
    <${ErrorMessage} error=${error} />
    ${details}`;
}
