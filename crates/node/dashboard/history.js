// Polls the state of the cluster, and the samples for its charts.

import { inTime, request, send } from "./api.js";
import { useInterval, usePolled, useState } from "./parts.js";

const POLL_INTERVAL_MS = 2000;
const DROPPED_LINE = /^holdfast_messages_dropped_total\{.*?\breason="([^"]*)".* (\S+)$/gm;
/** The time ranges of the charts, each with the range of the API that contains it. */
export const RANGES = [
  { name: "15 min", minutes: 15, source: "15m", pollMs: 2500 },
  { name: "1 h", minutes: 60, source: "24h", pollMs: 30000 },
  { name: "6 h", minutes: 360, source: "24h", pollMs: 30000 },
  { name: "24 h", minutes: 1440, source: "24h", pollMs: 30000 },
];

/** Parses Prometheus text into the dropped messages by reason. */
function parseDropped(text) {
  const dropped = new Map();
  for (const [, reason, value] of text.matchAll(DROPPED_LINE)) {
    dropped.set(reason, (dropped.get(reason) ?? 0) + Number(value));
  }
  return dropped;
}

/** Polls the samples of one of the `RANGES`, with rates per second and latencies in milliseconds. */
export function useSamples({ minutes, source, pollMs }) {
  const { data, previous } = usePolled(`cluster/history?range=${source}`, pollMs);
  const all = (data ?? previous)?.samples ?? [];
  const recent = all.filter((sample) => sample.at_ms >= all.at(-1).at_ms - minutes * 60000);
  return recent.map((sample) => {
    const rate = (total) => (total * 1000) / Math.max(1, sample.interval_ms);
    return {
      at: sample.at_ms,
      connections: sample.connections,
      queued: sample.queued,
      received: rate(sample.received),
      sent: rate(sample.sent),
      dropped: rate(sample.dropped),
      p50: sample.ack_p50_us && sample.ack_p50_us / 1000,
      p99: sample.ack_p99_us && sample.ack_p99_us / 1000,
    };
  });
}

/** Polls the cluster, its nodes and its alerts while `enabled`. */
export function useCluster(enabled) {
  const [state, setState] = useState({});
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
      const dropped = await send("GET", "metrics", { signal: inTime("GET", signal) }).then(
        async (response) => parseDropped(await response.text()),
        () => null,
      );
      setState({ updated: Date.now(), cluster, alerts, bridges, sinks, nodes, dropped });
    } catch (error) {
      if (error.name !== "AbortError") {
        setState((old) => ({ ...old, error }));
      }
    }
  };
  useInterval(poll, POLL_INTERVAL_MS, [enabled]);
  return state;
}
