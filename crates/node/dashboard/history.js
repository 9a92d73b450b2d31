// What the cluster did in the last quarter of an hour: sums that the nodes count, as rates.

import { ask, send } from "./api.js";
import { useRef, useState, usePeriod } from "./parts.js";

const EVERY = 2000;
const SHOWN_MS = 15 * 60 * 1000;
const RATES = ["messages_received", "messages_sent", "messages_dropped"];
const ACKNOWLEDGED = "holdfast_publish_ack_duration_seconds_bucket";
const DROPPED = "holdfast_messages_dropped_total";

/** Reads `name{labels} value` lines of two metrics: buckets by bound, drops by reason. */
function readMetrics(text) {
  const buckets = new Map();
  const dropped = new Map();
  for (const line of text.split("\n")) {
    if (!line.startsWith(ACKNOWLEDGED) && !line.startsWith(DROPPED)) {
      continue;
    }
    const value = Number(line.slice(line.lastIndexOf(" ")));
    const label = (name) => line.match(`[{,]${name}="([^"]*)"`)?.[1];
    const [sums, key] = line.startsWith(DROPPED)
      ? [dropped, label("reason")]
      : [buckets, label("le") === "+Inf" ? Infinity : Number(label("le"))];
    sums.set(key, (sums.get(key) ?? 0) + value);
  }
  return { buckets, dropped };
}

/** Milliseconds within which so much of what was counted since `before` was acknowledged. */
function quantile(part, buckets, before) {
  const bounds = [...buckets.keys()].sort((a, b) => a - b);
  const since = (bound) => buckets.get(bound) - (before?.get(bound) ?? 0);
  const all = since(Infinity) || 0;
  const bound = bounds.find((bound) => all > 0 && since(bound) >= part * all);
  return bound === undefined || bound === Infinity ? null : bound * 1000;
}

/** How much each node counted since the last look; one that has restarted begins at 0. */
function rate(name, nodes, before, seconds) {
  let sum = 0;
  for (const [id, node] of nodes) {
    const known = before?.get(id);
    if (known && node.uptime_s >= known.uptime_s) {
      // A node of an older version may not count it.
      sum += Math.max(0, (node[name] ?? 0) - (known[name] ?? 0));
    }
  }
  return sum / seconds;
}

/** What the nodes have counted before anybody looked, added up by how long ago it was. */
async function earlier(ids, now, signal) {
  const askFor = (id) => ask("GET", `nodes/${id}/history`, { signal }).catch(() => ({ samples: [] }));
  const sums = new Map();
  for (const { every_s: every, samples } of await Promise.all(ids.map(askFor))) {
    samples.slice(1).forEach((sample, place) => {
      const at = now - (samples.length - 2 - place) * every * 1000;
      const sum = sums.get(at) ?? { at, connections: 0, messages_received: 0, messages_sent: 0, messages_dropped: 0 };
      sum.connections += sample.connections;
      for (const name of RATES) {
        sum[name] += (sample[name] - samples[place][name]) / every;
      }
      sums.set(at, sum);
    });
  }
  return [...sums.values()].sort((a, b) => a.at - b.at);
}

/** The cluster, its nodes and alerts, and samples of the last minutes. */
export function useCluster(isWanted) {
  const [state, setState] = useState({ samples: [] });
  const last = useRef({});
  const look = async (signal) => {
    if (!isWanted) {
      return;
    }
    try {
      const [cluster, { alerts }] = await Promise.all([
        ask("GET", "cluster", { signal }),
        ask("GET", "alerts", { signal }),
      ]);
      const answering = cluster.nodes.filter((node) => node.answers && node.state !== "idle");
      const documents = answering.map((node) => ask("GET", `nodes/${node.id}`, { signal }).catch(() => null));
      const nodes = new Map();
      for (const node of await Promise.all(documents)) {
        if (node) {
          nodes.set(node.id, node);
        }
      }
      const metrics = await send("GET", "metrics", { signal }).then(
        async (response) => readMetrics(await response.text()),
        () => null,
      );
      const [at, before] = [performance.now(), last.current];
      last.current = { at, nodes, metrics };
      const first = before.at ? [] : await earlier([...nodes.keys()], at, signal);
      const sample = { at };
      if (before.at) {
        for (const name of RATES) {
          sample[name] = rate(name, nodes, before.nodes, (at - before.at) / 1000);
        }
      }
      sample.connections = [...nodes.values()].reduce((sum, node) => sum + node.connections, 0);
      if (metrics && before.metrics) {
        sample.p50 = quantile(0.5, metrics.buckets, before.metrics.buckets);
        sample.p99 = quantile(0.99, metrics.buckets, before.metrics.buckets);
      }
      setState(({ samples }) => ({
        cluster,
        alerts,
        nodes,
        dropped: metrics?.dropped,
        samples: [...samples, ...first, sample].filter((sample) => sample.at > at - SHOWN_MS),
      }));
    } catch (error) {
      if (error.name !== "AbortError") {
        setState((known) => ({ ...known, error }));
      }
    }
  };
  usePeriod(look, EVERY, [isWanted]);
  return state;
}
