// The Queues view: the backlogs of groups, sinks, bridges and offline sessions.

import {
  connectorState,
  FLOW_HEAD,
  flowCells,
  QueueLink,
  useFlow,
  useIncomingFlow,
} from "./flow.js";
import { Groups } from "./groups.js";
import {
  bytes,
  count,
  duration,
  ErrorMessage,
  html,
  ownerOf,
  Section,
  usePolled,
} from "./parts.js";

function Sinks({ sinks, cells }) {
  const head = ["Sink", "State", ...FLOW_HEAD, "Written", "Last error"];
  const rows = sinks.map((sink) => [
    html`<${QueueLink} kind="sink" name=${sink.name} />`,
    connectorState(sink),
    ...cells(`$sink/${sink.name}`),
    count(sink.written),
    sink.last_error,
  ]);
  return html`<${Section} label="Sinks" head=${head} rows=${rows} empty="No sink is configured." />`;
}

function Bridges({ bridges, queues, cells }) {
  const incoming = useIncomingFlow(bridges);
  // A queue can outlive the configuration of its bridge.
  const removed = queues
    .filter((queue) => /^\$bridge\/.*\/out$/.test(queue.client_id))
    .map((queue) => ({ name: ownerOf(queue.client_id).name, direction: "out", is_removed: true }))
    .filter(({ name }) => !bridges.some((it) => it.name === name && it.direction === "out"));
  const head = ["Bridge", "State", ...FLOW_HEAD, "Forwarded", "Last error"];
  const rows = [...bridges, ...removed].map((bridge) => [
    html`<${QueueLink} kind="bridge" name=${bridge.name} /> <span class="muted">${bridge.direction}</span>`,
    connectorState(bridge),
    ...(bridge.direction === "in"
      ? flowCells(undefined, incoming(bridge.name))
      : cells(`$bridge/${bridge.name}/out`)),
    count(bridge.forwarded),
    bridge.last_error,
  ]);
  return html`<${Section} label="Bridges" head=${head} rows=${rows} empty="No bridge is configured." />`;
}

function OfflineSessions({ queues, cells }) {
  const head = ["Client ID", "State", ...FLOW_HEAD, "Size", "Expires in"];
  const rows = queues.map((queue) => [
    html`<${QueueLink} kind="session" name=${queue.client_id} />`,
    html`<span class="muted">offline</span>`,
    ...cells(queue.client_id),
    bytes(queue.queued_bytes),
    duration(queue.expires_in_s) || "never",
  ]);
  const empty = "No offline client has messages.";
  const all = "#/clients?status=connected%3Dfalse&sort=-queued";
  return html`<${Section} label="Largest offline sessions" head=${head} rows=${rows} empty=${empty} />
    <p><a href=${all}>All offline sessions</a></p>`;
}

export function Queues({ state, role }) {
  const { data, error } = usePolled("queues");
  const queues = data ? [...data.connectors, ...data.offline] : [];
  const flow = useFlow(data, queues);
  const cells = (id) =>
    flowCells(
      queues.find((queue) => queue.client_id === id),
      flow(id),
    );
  return html`<div class="queues">
    <${Groups} role=${role} />
    <${ErrorMessage} error=${error} />
    <${Sinks} sinks=${state.sinks} cells=${cells} />
    <${Bridges} bridges=${state.bridges} queues=${queues} cells=${cells} />
    ${data && html`<${OfflineSessions} queues=${data.offline} cells=${cells} />`}
  </div>`;
}
