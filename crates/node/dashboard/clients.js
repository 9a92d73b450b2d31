// The Clients view: a searchable list, and the details of one client.

import { request } from "./api.js";
import {
  Action,
  bytes,
  ClientLink,
  count,
  duration,
  ErrorMessage,
  html,
  PAGE_SIZE,
  Pager,
  Properties,
  plural,
  shortened,
  Table,
  usePaged,
  useParameter,
  usePolled,
} from "./parts.js";
import { Ban, RefusalTable } from "./refusals.js";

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
const PAYLOAD_CHARS_MAX = 120;
const DELIVERY_STATES = {
  queued: "queued",
  awaiting_puback: "sent, awaiting PUBACK",
  awaiting_pubrec: "sent, awaiting PUBREC",
  awaiting_pubcomp: "received, awaiting PUBCOMP",
};

const reversed = (order) => (order.startsWith("-") ? order.slice(1) : `-${order}`);

/** Replaces the separators of the filter syntax with a wildcard. */
function toPattern(text) {
  return text.replace(/[,=]/g, "*");
}

export function Clients({ isCurrent }) {
  const [text, setText] = useParameter("search");
  const [status, setStatus] = useParameter("status");
  const [order, setOrder] = useParameter("sort", "client");
  // Any filter excludes the internal sessions, which the Queues view shows.
  const filter = [`client=*${toPattern(text)}*`, status].filter(Boolean).join(",");
  // Only a sorted query scans all clients in one request. An unfiltered list is in ID order.
  const sort = text || status || order !== "client" ? order : undefined;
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
    html`<${ClientLink} id=${client.client_id} />`,
    client.user,
    client.node !== null && isCurrent
      ? client.node
      : html`<span class="muted">${isCurrent ? "offline" : "unknown"}</span>`,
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

export function Messages({ id }) {
  const sent = usePolled(`sessions/${id}/inflight?limit=${PAGE_SIZE}`);
  const list = usePaged(`sessions/${id}/queue`);
  const inFlight = list.cursors.length ? [] : (sent.data?.inflight ?? []);
  const head = ["State", "Packet ID", "Age", "Topic", "QoS", "Size", "Payload"];
  const rows = [...inFlight, ...(list.data?.queue ?? [])].map((message) => [
    DELIVERY_STATES[message.state],
    message.packet_id,
    duration(message.age_s),
    message.topic,
    message.qos,
    bytes(message.payload_bytes),
    html`<code title=${message.preview}>${message.preview?.slice(0, PAYLOAD_CHARS_MAX)}</code>`,
  ]);
  const isLoaded = sent.data && list.data;
  return html`<h2>Messages</h2>
    <${ErrorMessage} error=${sent.error ?? list.error} />
    ${isLoaded && html`<${Table} label="Messages" head=${head} rows=${rows} empty="No messages." />`}
    ${sent.data?.next_cursor && html`<p class="muted">Showing the first ${PAGE_SIZE} in flight.</p>`}
    ${(list.cursors.length > 0 || list.data?.next_cursor) && html`<${Pager} list=${list} />`}`;
}

export function Subscriptions({ id }) {
  const { data, error } = usePolled(`sessions/${id}/subscriptions`);
  const head = ["Topic filter", "QoS"];
  // A sink records its identity as a subscription that matches nothing.
  const isMarker = ({ filter }) => id.startsWith("%24sink%2F") && filter.startsWith("$SYS/sink/");
  const subscriptions = (data?.subscriptions ?? []).filter((it) => !isMarker(it));
  const rows = subscriptions.map(({ filter, qos }) => [html`<code>${filter}</code>`, qos]);
  return html`<h2>Subscriptions</h2>
    <${ErrorMessage} error=${error} />
    <${Table} label="Subscriptions" head=${head} rows=${rows} empty="No subscriptions." />
    ${data?.next_cursor && html`<p class="muted">Showing the first ${rows.length}.</p>`}`;
}

function sessionExpiry(session) {
  if (!session) {
    return "on disconnect";
  }
  const seconds = session.expiry_interval_s;
  return seconds === null ? "never" : `${duration(seconds)} after disconnect`;
}

/** Returns the `[label, value]` pairs that apply to a client. */
function properties({ user, node, connection, session, losses, last_end: end }, isCurrent) {
  const status = node ? `connected to node ${node} since ${connection?.since ?? "?"}` : "offline";
  return [
    ["User", user ?? "none"],
    ["Status", isCurrent ? status : "unknown, because this node has no quorum"],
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
    ["Unacknowledged messages", session && count(session.in_flight)],
    [
      "Awaiting PUBREL",
      session?.awaiting_pubrel > 0 && plural(session.awaiting_pubrel, "incoming QoS 2 message"),
    ],
    ["Dropped deliveries", losses.dropped > 0 && count(losses.dropped)],
    ["Rejected publishes", losses.refused > 0 && count(losses.refused)],
    ["Last reason", losses.last_reason],
  ];
}

function ClientActions({ id, client, role, refresh }) {
  const queued = plural(client.session?.queued ?? 0, "queued message");
  const inFlight = plural(client.session?.in_flight ?? 0, "unacknowledged message");
  const messages = client.session ? `${queued} and ${inFlight}` : "any unsent messages";
  const purge = html`<${Action}
    name="Purge queue"
    danger
    confirmation=${`Drop ${queued}, and any that arrive until you confirm? Subscriptions and ${inFlight} are kept.`}
    run=${() => request("DELETE", `sessions/${id}/queue`)}
    done=${refresh}
  />`;
  const ban = html`<${Ban} name="Ban" target=${`client:${client.client_id}`} done=${refresh} />`;
  const disconnect = html`<${Action}
    name="Disconnect"
    confirmation="Disconnect this client? It can reconnect immediately and resume its session."
    run=${() => request("DELETE", `clients/${id}`)}
    done=${refresh}
  />`;
  const deleteSession = html`<${Action}
    name="Delete session"
    danger
    confirmation=${`Delete this session, including its subscriptions, ${messages}?`}
    run=${() => request("DELETE", `sessions/${id}`)}
    done=${refresh}
  />`;
  return html`<div class="buttons">
    ${role !== "viewer" && client.connected && disconnect}
    ${role !== "viewer" && ban}
    ${role === "admin" && client.session?.queued > 0 && purge}
    ${role === "admin" && deleteSession}
  </div>`;
}

export function Client({ name, role, isCurrent }) {
  const id = encodeURIComponent(name);
  const { data, error, refresh } = usePolled(`clients/${id}`);
  const details =
    data &&
    html`<${Properties} pairs=${properties(data, isCurrent)} />
      <${ClientActions} id=${id} client=${data} role=${role} refresh=${refresh} />
      <${Subscriptions} id=${id} />
      ${data.session && html`<${Messages} id=${id} />`}`;
  return html`<p><a href="#/clients">All clients</a></p>
    <h1>${shortened(name)}</h1>
    <${ErrorMessage} error=${error} />
    ${details}
    <h2>Refusals</h2>
    <${RefusalTable} search=${{ client: name }} empty="No recent rejections." />`;
}
