// Polls the cluster state, and derives the chart samples of the last 15 minutes from the counters.

import { inTime, request, send } from "./api.js";
import { useInterval, useRef, useState } from "./parts.js";

const POLL_INTERVAL_MS = 2000;
const WINDOW_MS = 15 * 60 * 1000;
const COUNTERS = ["messages_received", "messages_sent", "messages_dropped"];
const ACK_LATENCY_METRIC = "holdfast_publish_ack_duration_seconds_bucket";
const DROPPED_METRIC = "holdfast_messages_dropped_total";

/** Parses Prometheus text into latency buckets by upper bound, and dropped messages by reason. */
function parseMetrics(text) {
  const buckets = new Map();
  const dropped = new Map();
  for (const line of text.split("\n")) {
    if (!line.startsWith(ACK_LATENCY_METRIC) && !line.startsWith(DROPPED_METRIC)) {
      continue;
    }
    const value = Number(line.slice(line.lastIndexOf(" ")));
    const label = (name) => line.match(`[{,]${name}="([^"]*)"`)?.[1];
    const [sums, key] = line.startsWith(DROPPED_METRIC)
      ? [dropped, label("reason")]
      : [buckets, label("le") === "+Inf" ? Infinity : Number(label("le"))];
    sums.set(key, (sums.get(key) ?? 0) + value);
  }
  return { buckets, dropped };
}

/**
 * Returns the upper bound, in milliseconds, of the bucket that holds a quantile of the observations
 * since `previous`. Returns `null` if there are none, or if the quantile exceeds every bound.
 */
function quantile(fraction, buckets, previous) {
  const bounds = [...buckets.keys()].sort((a, b) => a - b);
  const increase = (bound) => buckets.get(bound) - (previous?.get(bound) ?? 0);
  const total = increase(Infinity) || 0;
  const bound = bounds.find((bound) => total > 0 && increase(bound) >= fraction * total);
  return bound === undefined || bound === Infinity ? null : bound * 1000;
}

/** Returns the per-second rate of a counter, summed over the nodes. */
function rate(counter, nodes, previous, seconds) {
  let sum = 0;
  for (const [id, node] of nodes) {
    const old = previous?.get(id);
    // A node that runs an older version may lack the counter.
    const total = node[counter] ?? 0;
    if (old && node.uptime_s >= old.uptime_s) {
      sum += Math.max(0, total - (old[counter] ?? 0)) / seconds;
    } else {
      // The node has restarted, or has just responded again.
      sum += total / Math.max(seconds, node.uptime_s);
    }
  }
  return sum;
}

/** Fetches the samples from before the dashboard was opened, and sums those of the same age. */
async function backfill(ids, now, signal) {
  const fetchHistory = (id) =>
    request("GET", `nodes/${id}/history`, { signal }).catch(() => ({ samples: [] }));
  const sums = new Map();
  for (const { every_s: interval, samples } of await Promise.all(ids.map(fetchHistory))) {
    samples.slice(1).forEach((sample, index) => {
      const at = now - 1 - (samples.length - 2 - index) * interval * 1000;
      const sum = sums.get(at) ?? {
        at,
        connections: 0,
        messages_received: 0,
        messages_sent: 0,
        messages_dropped: 0,
      };
      sum.connections += sample.connections;
      for (const counter of COUNTERS) {
        sum[counter] += (sample[counter] - samples[index][counter]) / interval;
      }
      sums.set(at, sum);
    });
  }
  return [...sums.values()].sort((a, b) => a.at - b.at);
}

/** Polls the cluster, its nodes and its alerts while `enabled`, and collects chart samples. */
export function useCluster(enabled) {
  const [state, setState] = useState({ samples: [] });
  const last = useRef({});
  const poll = async (signal) => {
    if (!enabled) {
      return;
    }
    try {
      const [cluster, { alerts }, { bridges }, { sinks }] = await Promise.all([
        request("GET", "cluster", { signal }),
        request("GET", "alerts", { signal }),
        request("GET", "bridges", { signal }),
        request("GET", "sinks", { signal }),
      ]);
      const active = cluster.nodes.filter((node) => node.answers && node.state !== "idle");
      const details = active.map((node) =>
        request("GET", `nodes/${node.id}`, { signal }).catch(() => null),
      );
      const nodes = new Map();
      for (const node of await Promise.all(details)) {
        if (node) {
          nodes.set(node.id, node);
        }
      }
      const metrics = await send("GET", "metrics", { signal: inTime("GET", signal) }).then(
        async (response) => parseMetrics(await response.text()),
        () => null,
      );
      const [at, previous] = [Date.now(), last.current];
      last.current = { at, nodes, metrics };
      const older = previous.at ? [] : await backfill([...nodes.keys()], at, signal);
      const sample = { at };
      if (previous.at) {
        for (const counter of COUNTERS) {
          sample[counter] = rate(counter, nodes, previous.nodes, (at - previous.at) / 1000);
        }
      }
      sample.connections = [...nodes.values()].reduce((sum, node) => sum + node.connections, 0);
      if (metrics && previous.metrics) {
        sample.p50 = quantile(0.5, metrics.buckets, previous.metrics.buckets);
        sample.p99 = quantile(0.99, metrics.buckets, previous.metrics.buckets);
      }
      setState(({ samples }) => ({
        updated: at,
        cluster,
        alerts,
        bridges,
        sinks,
        nodes,
        dropped: metrics?.dropped,
        samples: [...samples, ...older, sample].filter((sample) => sample.at > at - WINDOW_MS),
      }));
    } catch (error) {
      if (error.name !== "AbortError") {
        setState((old) => ({ ...old, error }));
      }
    }
  };
  useInterval(poll, POLL_INTERVAL_MS, [enabled]);
  return state;
}
