// Talking to the node that served the page. Addresses are relative, so that the page also works below a
// path of a proxy.

import { offerToken, secret } from "./token.js";
import { asContent, asBytes, decodeBase64 } from "./encoding.js";
import { $ } from "./dom.js";

const SLOW_MS = 400; // a request that takes longer is seen to be waiting

const encode = (key) => key.split("/").map(encodeURIComponent).join("/");

export const hashOf = (key) => "#/" + encode(key);

// The browser itself would turn any other path into that of another key.
function isPath(key) {
  const parts = key.split("/");
  return !(parts.includes(".") || parts.includes("..") || parts.slice(0, -1).includes(""));
}

// Whether a key that is listed can be written again under its name. Programs can make others, by transactions:
// the node takes no path with signs that cannot be printed, and lists bytes that are no text as U+FFFD.
export const canBeWritten = (key) => isPath(key) && !/(?! )[\p{C}\p{Z}\ufffd]/u.test(key);

export function keyPath(key) {
  if (!isPath(key)) {
    throw new Error("A key is reached by a path, and a path has no empty part and none that is . or ..");
  }
  return "../v1/kv/" + encode(key);
}

// --- requests -------------------------------------------------------------------------------------

let waiting = 0;
let stale = false; // whether reads are answered by this node alone, as far as it knows

// What people wait for is seen to be waiting.
async function shownWaiting(answer) {
  let seen = false;
  const timer = setTimeout(() => {
    seen = true;
    waiting += 1;
    $("waiting").hidden = false;
  }, SLOW_MS);
  try {
    return await answer;
  } finally {
    clearTimeout(timer);
    if (seen) waiting -= 1;
    $("waiting").hidden = waiting === 0;
  }
}

function drawStale(offered) {
  $("stale").hidden = !stale && !offered;
  $("stale-text").textContent = stale
    ? "You see what this node knows. It may be out of date."
    : "The cluster has no leader, so nobody can confirm what is stored.";
  $("stale-switch").textContent = stale ? "Read confirmed data again" : "Show what this node knows";
}

// A leader is there: what the page could not read without one is shown by itself.
let leaderIsBack;
export function leaderSeen() {
  if (stale || $("stale").hidden) return;
  drawStale(false);
  leaderIsBack();
}

// `changed` shows everything anew, `back` what could not be read.
export function startStale(changed, back) {
  leaderIsBack = back;
  $("stale-switch").addEventListener("click", () => {
    stale = !stale;
    drawStale(false);
    changed();
  });
}

export const withStale = (path) => (stale && path.startsWith("../v1/") && !/[?&]stale\b/.test(path)
  ? path + (path.includes("?") ? "&" : "?") + "stale" : path);

// With `signal` nobody waits for the answer: it follows changes. An error has the `status`, if there was an answer.
export async function ask(method, path, { body, signal } = {}) {
  let answer;
  try {
    const headers = secret() ? { "X-Consul-Token": secret() } : {};
    // Proves that a write is same-origin, also behind a plain HTTP proxy that rewrites the Host header.
    if (method !== "GET") headers["X-Kvnode-UI"] = "1";
    const sent = fetch(method === "GET" ? withStale(path) : path, { method, body, signal, headers, cache: "no-store" });
    answer = await (signal ? sent : shownWaiting(sent));
  } catch (error) {
    if (signal?.aborted) throw error;
    const unknown = method === "GET" ? "" : " It is not known whether the change was made.";
    throw new Error("This node cannot be reached." + unknown);
  }
  const node = answer.headers.get("X-Kvnode-Node");
  if (node) $("node").textContent = `answered by ${node}`;
  if (answer.status === 403 || answer.headers.get("X-Consul-Default-ACL-Policy") === "deny") offerToken();
  if (!answer.ok && answer.status !== 404) {
    const reason = (await answer.text()).trim() || answer.headers.get("X-Kvnode-Reason");
    if (method === "GET" && reason === "No cluster leader") drawStale(true);
    throw Object.assign(new Error(reason || `The node answered ${answer.status}.`), { status: answer.status });
  }
  if (method === "GET" && !stale && answer.headers.get("X-Consul-KnownLeader") === "true") drawStale(false);
  return answer;
}

export async function askJson(path) {
  const answer = await ask("GET", path);
  if (answer.ok) return answer.json();
  throw new Error("The node that answered cannot say this. Is it an older version?");
}

// --- keys -------------------------------------------------------------------------------------------

// Flags use 64 bits and would lose digits as a JavaScript number: they are read from the text.
export const exactFlags = (json) => [...json.matchAll(/"Flags":(\d+)/g)].map((match) => match[1]);

function asEntry(found, flags) {
  const bytes = decodeBase64(found.Value);
  return {
    ...asContent(bytes),
    name: found.Key,
    index: found.ModifyIndex,
    created: found.CreateIndex,
    lock: found.LockIndex,
    session: found.Session ?? "",
    ttl: found.TTL ?? "",
    flags,
    size: bytes.length,
  };
}

// Reads a key: `entry` is null when there is none. With `after`, an index, the answer waits for a change
// behind it, for less than a minute, which is as long as most proxies wait.
export async function readKey(key, { after, signal } = {}) {
  const query = after ? `?ttl&wait=50s&index=${after}` : "?ttl";
  const answer = await ask("GET", keyPath(key) + query, { signal });
  const index = Number(answer.headers.get("X-Consul-Index"));
  if (answer.status === 404) return { index, entry: null };
  const json = await answer.text();
  return { index, entry: asEntry(JSON.parse(json)[0], exactFlags(json)[0]) };
}

// Reads one page of what is below a prefix: entries, or with `names` only their names. `next` is null on the
// last page, else what to pass as `after` for the next one.
export async function readPage(prefix, { after = "", limit, names = false }) {
  const query = `?${names ? "keys" : "recurse&ttl"}&limit=${limit}${after && `&after=${after}`}`;
  const answer = await ask("GET", keyPath(prefix) + query);
  const next = answer.headers.get("X-Kvnode-Next-After");
  if (answer.status === 404) return { found: [], next: null };
  const json = await answer.text();
  const found = JSON.parse(json);
  if (names) return { found, next };
  const flags = exactFlags(json);
  return { found: found.map((entry, at) => asEntry(entry, flags[at])), next };
}

// Writes a key if it is still as `entry` says (index 0: there is none). What the page does not edit stays:
// its time to live, which begins anew, and the session that holds it with its LockIndex.
// Returns the index that the key has then; 0: it was not written.
export async function writeKey(key, entry, content) {
  const query = new URLSearchParams({ flags: content.flags });
  if (entry.session) {
    query.set("acquire", entry.session);
    query.set("if-index", entry.index);
  } else query.set("cas", entry.index);
  if (entry.ttl) query.set("ttl", entry.ttl);
  const answer = await ask("PUT", `${keyPath(key)}?${query}`, { body: new Blob([asBytes(content)]) });
  return (await answer.text()).trim() === "true" ? Number(answer.headers.get("X-Kvnode-Index")) : 0;
}

export async function deleteKey(key, entry) {
  const answer = await ask("DELETE", `${keyPath(key)}?cas=${entry.index}`);
  return (await answer.text()).trim() === "true";
}
