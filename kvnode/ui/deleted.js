// Finds recently deleted keys in the change feed.

import { apiRequest, keyPath } from "./api.js";

const LOOK_BACK = 10_000; // in Raft indexes

// Yields change feed events up to and including "ready". `query` may specify the index to start from.
async function* eventsUpToNow(prefix, query = "") {
  const end = new AbortController();
  const path = keyPath(prefix).replace("/v1/kv/", "/v1/watch/");
  const response = await apiRequest("GET", path + query, { signal: end.signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    let text = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const events = (text + part.value).split("\n\n");
      text = events.pop();
      for (const event of events) {
        const [, kind] = /^event: (.*)$/m.exec(event) ?? [];
        if (kind) yield { kind, ...JSON.parse(/^data: (.*)$/m.exec(event)[1]) };
        if (kind === "ready") return;
      }
    }
    throw new Error("The node closed the change feed early. Try again.");
  } finally {
    end.abort();
  }
}

// Returns the keys under a prefix that were recently deleted and not recreated, newest first.
export async function readDeleted(prefix) {
  const { headers } = await apiRequest("GET", `${keyPath(prefix)}?keys&limit=1`);
  let since = Number(headers.get("X-Consul-Index")) - LOOK_BACK;
  for await (const { kind, Oldest: oldest } of eventsUpToNow(prefix)) {
    if (kind === "ready") since = Math.max(since, oldest);
  }
  const deleted = new Set();
  for await (const { kind, Key: key } of eventsUpToNow(prefix, `?index=${since}`)) {
    if (["set", "purged", "delete"].includes(kind)) deleted.delete(key);
    if (kind === "delete") deleted.add(key);
  }
  return [...deleted].reverse();
}
