// Is the cluster well, and may I stop a node?

import { ask } from "./api.js";
import { Chart } from "./chart.js";
import { Action, Table, bytes, count, duration, html } from "./parts.js";

const perSecond = (value) => `${count(Math.round(value))}/s`;
const milliseconds = (value) => `${value < 10 ? value.toFixed(1) : Math.round(value)} ms`;

/** One sentence, and whether it is good news. */
function verdict({ cluster, alerts }) {
  if (!cluster.has_quorum) {
    return ["bad", "No quorum: this node acknowledges nothing. Start the nodes that are missing."];
  }
  const worst = alerts.find((alert) => alert.severity === "critical") ?? alerts[0];
  if (worst) {
    const more = alerts.length > 1 ? ` (and ${alerts.length - 1} more below)` : "";
    return [worst.severity === "critical" ? "bad" : "warn", `${worst.detail}${more}`];
  }
  return ["good", "Everything is well."];
}

function Figure({ name, value }) {
  return html`<div class="figure"><span class="quiet">${name}</span><strong>${value}</strong></div>`;
}

function mayStop(node, { cluster, nodes }) {
  if (!node.answers) {
    return "is down";
  }
  if (cluster.nodes.length === 1) {
    return "it is the only one";
  }
  const known = nodes.get(node.id);
  return known ? (known.quorum_critical ?? "yes") : "";
}

/** What a drain does, before it is done. */
function drainQuestion(node, state) {
  const stop = mayStop(node, state);
  const clients = `Its ${count(node.connections ?? 0)} clients are sent to the other nodes, and it takes no new ones.`;
  return stop === "yes" ? `${clients} You can stop it afterwards.` : `${clients} Do not stop it yet: ${stop}.`;
}

function Drain({ node, state, role }) {
  if (role === "viewer" || !node.answers || state.cluster.nodes.length === 1) {
    return null;
  }
  if (node.drain && node.drain !== "serving") {
    const run = () => ask("POST", `nodes/${node.id}/undrain`, { body: {} });
    return html`<${Action} name="Take clients again" run=${run} />`;
  }
  const force = mayStop(node, state) !== "yes";
  const run = () => ask("POST", `nodes/${node.id}/drain`, { body: { force } });
  return html`<${Action} name="Drain" question=${drainQuestion(node, state)} danger=${force} run=${run} />`;
}

function Nodes({ state, role }) {
  const head = ["Node", "State", "May it stop?", "Clients", "Leads", "Memory", "Disk free", "Up for", "Version", ""];
  const rows = state.cluster.nodes.map((node) => [
    html`<strong>${node.id}</strong> <span class="quiet">${node.name ?? node.address}</span>`,
    html`<span class=${node.ready ? "good" : "bad"}>${node.state.replace("_", " ")}</span> ${node.reason}`,
    mayStop(node, state),
    count(node.connections),
    node.shards_led,
    bytes(node.memory?.used_bytes),
    bytes(node.disk?.free_bytes),
    duration(node.uptime_s),
    node.version,
    html`<${Drain} node=${node} state=${state} role=${role} />`,
  ]);
  return html`<${Table} label="Nodes" head=${head} rows=${rows} />`;
}

/** Shards by nodes. */
function Shards({ cluster, nodes }) {
  const place = (shard, node) => {
    if (!node.answers) {
      return html`<span class="bad">down</span>`;
    }
    if (shard.leader === node.id) {
      return html`<strong>leads</strong>`;
    }
    const leader = nodes.get(shard.leader)?.shards.find((known) => known.shard === shard.shard);
    const lag = leader?.lag_entries?.[node.id] ?? 0;
    return lag > 1000 ? html`<span class="warn">${count(lag)} behind</span>` : "follows";
  };
  const rows = cluster.shards.map((shard) => [
    shard.shard,
    ...cluster.nodes.map((node) => place(shard, node)),
  ]);
  const head = ["Shard", ...cluster.nodes.map((node) => `Node ${node.id}`)];
  return html`<${Table} label="Shards" head=${head} rows=${rows} />`;
}

function Charts({ samples }) {
  const rates = [
    ["in", "messages_received"],
    ["out", "messages_sent"],
    ["dropped", "messages_dropped"],
  ];
  const times = [
    ["half within", "p50"],
    ["99 % within", "p99"],
  ];
  return html`<div class="charts">
    <${Chart} title="Messages" samples=${samples} lines=${rates} format=${perSecond} />
    <${Chart} title="Acknowledged, on this node" samples=${samples} lines=${times} format=${milliseconds} />
    <${Chart} title="Connections" samples=${samples} lines=${[["now", "connections"]]} format=${count} />
  </div>`;
}

export function Overview({ state, role }) {
  const { cluster, alerts, dropped, samples } = state;
  const [mood, sentence] = verdict(state);
  const lost = [...(dropped ?? [])].filter(([, number]) => number > 0);
  const disconnected = html`${count(cluster.sessions)} <small class="quiet">${count(cluster.sessions_disconnected)} away</small>`;
  return html`<p class=${`verdict ${mood}`} role="status">${sentence}</p>
    <div class="figures">
      <${Figure} name="Clients connected" value=${count(samples.at(-1)?.connections)} />
      <${Figure} name="Sessions" value=${disconnected} />
      <${Figure} name="Stored subscriptions" value=${count(cluster.stored_subscriptions)} />
      <${Figure} name="Retained messages" value=${count(cluster.retained_messages)} />
    </div>
    <${Charts} samples=${samples} />
    ${lost.length > 0 &&
    html`<p>
      Dropped by this node since it started:
      ${lost.map(([reason, number]) => html` <span class="key">${reason.replaceAll("_", " ")} ${count(number)}</span>`)}
    </p>`}
    ${cluster.sessions === 0 &&
    html`<p>No client yet. Try <code>holdfast subscribe 'demo/#'</code> and <code>holdfast publish demo/x -m hello</code>.</p>`}
    ${alerts.length > 0 &&
    html`<h2>Alerts</h2>
      <${Table}
        label="Alerts"
        head=${["", "Node", "What"]}
        rows=${alerts.map((alert) => [
          html`<span class=${alert.severity === "critical" ? "bad" : "warn"}>${alert.severity}</span>`,
          alert.node ?? "",
          alert.detail,
        ])}
      />`}
    <h2>Nodes</h2>
    <${Nodes} state=${state} role=${role} />
    <h2>Shards</h2>
    <${Shards} ...${state} />`;
}
