// The Overview view: cluster health, traffic, alerts, nodes, bridges, sinks and shards.

import { request } from "./api.js";
import { severityClass } from "./banner.js";
import { Chart } from "./chart.js";
import { Action, bytes, count, displayName, duration, html, plural, Table } from "./parts.js";

/** A follower is highlighted if it lags by more than this number of log entries. */
const LAG_WARNING_ENTRIES = 1000;

const perSecond = (value) => `${count(Math.round(value))}/s`;
const milliseconds = (value) => `${value < 10 ? value.toFixed(1) : Math.round(value)} ms`;

function Stat({ name, value }) {
  return html`<div class="stat"><span class="muted">${name}</span><strong>${value}</strong></div>`;
}

/** Returns why stopping a running node is unsafe: `null` if it is safe, `undefined` if unknown. */
function stopRisk(node, { cluster, nodes }) {
  if (cluster.nodes.length === 1) {
    return "this is the only node";
  }
  const details = nodes.get(node.id);
  return details && (details.quorum_critical ?? null);
}

function safeToStop(node, state) {
  if (!node.answers) {
    return "already down";
  }
  const risk = stopRisk(node, state);
  if (risk === undefined) {
    return "unknown";
  }
  return risk === null ? "yes" : `no: ${risk}`;
}

function drainConfirmation(node, risk) {
  const effect =
    `Drain node ${node.id}? It will stop accepting connections and move ` +
    `${plural(node.connections ?? 0, "client")} to the other nodes.`;
  return risk === null
    ? `${effect} It is then safe to stop.`
    : `${effect} Do not stop it yet: ${risk ?? "its quorum status is unknown"}.`;
}

function Drain({ node, state, role }) {
  if (role === "viewer" || !node.answers || state.cluster.nodes.length === 1) {
    return null;
  }
  if (node.drain && node.drain !== "serving") {
    const run = () => request("POST", `nodes/${node.id}/undrain`, { body: {} });
    return html`<${Action} name="Undrain" run=${run} />`;
  }
  const risk = stopRisk(node, state);
  const force = risk !== null;
  const run = () => request("POST", `nodes/${node.id}/drain`, { body: { force } });
  const confirmation = drainConfirmation(node, risk);
  return html`<${Action} name="Drain" confirmation=${confirmation} danger=${force} run=${run} />`;
}

function Nodes({ state, role }) {
  const head = [
    "Node",
    "State",
    "Safe to stop",
    "Connections",
    "Shards led",
    "Memory",
    "Disk free",
    "Uptime",
    "Version",
    "",
  ];
  const rows = state.cluster.nodes.map((node) => [
    html`<strong>${node.id}</strong> <span class="muted">${node.name ?? node.address}</span>`,
    html`<span class=${node.ready ? "good" : "bad"}>${displayName(node.state)}</span>
      ${" "}${node.reason}`,
    safeToStop(node, state),
    count(node.connections),
    node.shards_led,
    bytes(node.memory?.used_bytes),
    bytes(node.disk?.free_bytes),
    duration(node.uptime_s),
    node.version,
    html`<${Drain} node=${node} state=${state} role=${role} />`,
  ]);
  const keys = state.cluster.nodes.map((node) => node.id);
  return html`<${Table} label="Nodes" head=${head} rows=${rows} keys=${keys} />`;
}

/** The Raft role of each node in each shard. */
function Shards({ cluster, nodes }) {
  const raftRole = (shard, node) => {
    if (!node.answers) {
      return html`<span class="bad">down</span>`;
    }
    if (shard.leader === node.id) {
      return html`<strong>leader</strong>`;
    }
    const leader = nodes.get(shard.leader)?.shards.find((replica) => replica.shard === shard.shard);
    const lag = leader?.lag_entries?.[node.id] ?? 0;
    return lag > LAG_WARNING_ENTRIES
      ? html`<span class="warn">${count(lag)} entries behind</span>`
      : "follower";
  };
  const rows = cluster.shards.map((shard) => [
    shard.shard,
    ...cluster.nodes.map((node) => raftRole(shard, node)),
  ]);
  const head = ["Shard", ...cluster.nodes.map((node) => `Node ${node.id}`)];
  return html`<${Table} label="Shards" head=${head} rows=${rows} />`;
}

function Alerts({ alerts }) {
  const rows = alerts.map((alert) => [
    html`<span class=${severityClass(alert)}>${alert.severity}</span>`,
    alert.node ?? "",
    alert.detail,
  ]);
  return html`<h2>Alerts</h2>
    <${Table} label="Alerts" head=${["Severity", "Node", "Description"]} rows=${rows} />`;
}

function Sinks({ sinks }) {
  const head = ["Sink", "State", "Node", "Backlog", "Oldest", "Rejected", "Dropped", "Last error"];
  const rows = sinks.map((sink) => [
    html`<strong>${sink.name}</strong> <span class="muted">${sink.url}</span>`,
    html`<span class=${sink.state === "connected" ? "good" : "bad"}>${sink.state}</span>`,
    sink.node ?? "",
    `${count(sink.backlog)} (${sink.queue_percent}%)`,
    duration(sink.oldest_age_s),
    count(sink.rejected),
    count(sink.dropped),
    sink.last_error ?? "",
  ]);
  return html`<h2>Sinks</h2>
    <${Table} label="Sinks" head=${head} rows=${rows} />`;
}

/** Each direction of each bridge, as reported by the node that runs it. */
function Bridges({ bridges }) {
  const head = ["Bridge", "Direction", "State", "Node", "Backlog", "Dropped", "Last error"];
  const rows = bridges.map((bridge) => [
    html`<strong>${bridge.name}</strong> <span class="muted">${bridge.url}</span>`,
    bridge.direction,
    html`<span class=${bridge.state === "connected" ? "good" : "bad"}>${bridge.state}</span>`,
    bridge.node ?? "",
    bridge.backlog === null ? "" : count(bridge.backlog),
    count(bridge.dropped),
    bridge.last_error ?? "",
  ]);
  return html`<h2>Bridges</h2>
    <${Table} label="Bridges" head=${head} rows=${rows} />`;
}

function Charts({ samples }) {
  const rates = [
    ["received", "messages_received"],
    ["sent", "messages_sent"],
    ["dropped", "messages_dropped"],
  ];
  const latencies = [
    ["p50", "p50"],
    ["p99", "p99"],
  ];
  const connections = [["current", "connections"]];
  return html`<div class="charts">
    <${Chart} title="Messages" samples=${samples} lines=${rates} format=${perSecond} />
    <${Chart}
      title="Ack latency (this node)"
      samples=${samples}
      lines=${latencies}
      format=${milliseconds}
    />
    <${Chart} title="Connections" samples=${samples} lines=${connections} format=${count} />
  </div>`;
}

function Dropped({ dropped }) {
  const reasons = [...(dropped ?? [])]
    .filter(([, total]) => total > 0)
    .map(([reason, total]) => `${count(total)} (${displayName(reason)})`);
  return (
    reasons.length > 0 &&
    html`<p class="legend">Messages dropped on this node since startup: ${reasons.join(", ")}</p>`
  );
}

function GettingStarted() {
  const subscribe = html`<code>holdfast subscribe 'demo/#'</code>`;
  const publish = html`<code>holdfast publish demo/x -m hello</code>`;
  return html`<p>No clients yet. To get started, run ${subscribe} and ${publish}.</p>`;
}

export function Overview({ state, role }) {
  const { cluster, alerts, bridges, sinks, dropped, samples } = state;
  const retained = cluster.retained_messages - (cluster.retained_system_messages ?? 0);
  const offline = html`<small class="muted">
    ${count(cluster.sessions_disconnected)} offline
  </small>`;
  return html`<div class="stats">
      <${Stat} name="Connected clients" value=${count(samples.at(-1)?.connections)} />
      <${Stat} name="Sessions" value=${html`${count(cluster.sessions)} ${offline}`} />
      <${Stat} name="Persistent subscriptions" value=${count(cluster.stored_subscriptions)} />
      <${Stat} name="Retained messages" value=${count(retained)} />
    </div>
    <${Charts} samples=${samples} />
    <${Dropped} dropped=${dropped} />
    ${cluster.sessions === 0 && html`<${GettingStarted} />`}
    ${alerts.length > 0 && html`<${Alerts} alerts=${alerts} />`}
    <h2>Nodes</h2>
    <${Nodes} state=${state} role=${role} />
    ${bridges.length > 0 && html`<${Bridges} bridges=${bridges} />`}
    ${sinks.length > 0 && html`<${Sinks} sinks=${sinks} />`}
    <h2>Shards</h2>
    <${Shards} ...${state} />`;
}
