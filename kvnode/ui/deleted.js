// Names of keys that were deleted lately, from the change feed.

import { ask, keyPath } from "./api.js";

const LOOK_BACK = 10_000; // indexes

// The change feed's events up to now, from an index on if the query names one.
async function* eventsUpToNow(prefix, query = "") {
  const end = new AbortController();
  const path = keyPath(prefix).replace("/v1/kv/", "/v1/watch/");
  const answer = await ask("GET", path + query, { signal: end.signal });
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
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
    throw new Error("The node ended its list of changes too early. Try again.");
  } finally {
    end.abort();
  }
}

// Returns the names below a prefix that were deleted lately and do not exist again, the newest first.
export async function readDeleted(prefix) {
  const { headers } = await ask("GET", `${keyPath(prefix)}?keys&limit=1`);
  let since = Number(headers.get("X-Consul-Index")) - LOOK_BACK;
  for await (const { kind, Oldest: oldest } of eventsUpToNow(prefix)) {
    if (kind === "ready") since = Math.max(since, oldest);
  }
  const deleted = new Set();
  for await (const { kind, Key: key } of eventsUpToNow(prefix, `?index=${since}`)) {
    if (kind === "set" || kind === "delete") deleted.delete(key);
    if (kind === "delete") deleted.add(key);
  }
  return [...deleted].reverse();
}
