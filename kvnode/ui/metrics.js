// Turns the node's Prometheus metrics into request rates and latency quantiles.

import { apiRequest } from "./api.js";

const COUNTERS = {
  reads: 'kvnode_http_client_requests_total{kind="read"}',
  writes: 'kvnode_http_client_requests_total{kind="write"}',
  "blocking queries": 'kvnode_http_client_requests_total{kind="blocking"}',
  errors: "kvnode_http_client_errors_total",
};

// Returns the values of the samples, by their name with labels.
const parse = (text) => new Map([...text.matchAll(/^(kvnode_http_client_.*) (\S+)$/gm)].map(([, name, value]) => [name, Number(value)]));

// Returns the cumulative counts of the latency histogram for "read" or "write", by upper bound.
const bucketsOf = (samples, kind) => new Map([...samples]
  .filter(([name]) => name.includes("_duration_seconds_bucket") && name.includes(`kind="${kind}"`))
  .map(([name, count]) => [Number(/le="([^"]*)"/.exec(name)[1].replace("Inf", "Infinity")), count]));

// Estimates a quantile of the requests between two readings, like Prometheus' histogram_quantile. Returns null
// if there were none.
export function quantile(share, before, after) {
  const counts = [...after].map(([bound, count]) => [bound, count - (before.get(bound) ?? 0)]).sort(([a], [b]) => a - b);
  const rank = share * (counts.at(-1)?.[1] ?? 0);
  if (rank <= 0) return null;
  const at = counts.findIndex(([, count]) => count >= rank);
  const [[lower, below], [upper, count]] = [counts[at - 1] ?? [0, 0], counts[at]];
  return upper === Infinity ? lower : lower + (upper - lower) * (rank - below) / (count - below);
}

const previous = new Map(); // the last reading by node, because a load balancer may switch nodes

// Returns the `node` that responded, and its `traffic` and `latency` since its previous reading.
export async function readMetrics() {
  const response = await apiRequest("GET", "../metrics");
  const node = response.headers.get("X-Kvnode-Node");
  const now = { time: performance.now(), samples: parse(await response.text()) };
  if (!now.samples.has(COUNTERS.reads)) throw new Error("This node's version does not report these metrics.");
  const before = previous.get(node);
  previous.set(node, now);
  const hasRestarted = before && [...before.samples].some(([name, value]) => now.samples.get(name) < value);
  if (!before || hasRestarted) return { node };
  const rate = (name) => (now.samples.get(name) - before.samples.get(name)) * 1000 / (now.time - before.time);
  const latency = (kind, share) => [`${kind} p${share * 100}`, quantile(share, bucketsOf(before.samples, kind), bucketsOf(now.samples, kind))];
  return {
    node,
    traffic: Object.fromEntries(Object.entries(COUNTERS).map(([label, name]) => [label, rate(name)])),
    latency: Object.fromEntries([0.5, 0.99].flatMap((share) => [latency("read", share), latency("write", share)])),
  };
}
