// HTTP requests to the node that served the UI. URLs are relative, so the UI also works behind a reverse proxy
// with a path prefix.

import { asContent, asBytes, decodeBase64 } from "./encoding.js";
import { $ } from "./dom.js";
import { reasonOf } from "./reasons.js";

const SLOW_MS = 400; // delay before the waiting indicator appears
const READ_TIMEOUT_MS = 20_000; // until a response begins; longer than a node waits for a leader
const WRITE_TIMEOUT_MS = 60_000;
const UNKNOWN_OUTCOME = " The change may or may not have been applied.";
const TOKEN = "kvnode-token";

// The ACL token's secret is kept in session storage, which is private to the browser tab.
export const secret = () => sessionStorage.getItem(TOKEN) ?? "";
export const setSecret = (value) => (value ? sessionStorage.setItem(TOKEN, value) : sessionStorage.removeItem(TOKEN));

const encode = (key) => key.split("/").map(encodeURIComponent).join("/");

export const hashOf = (key) => "#/" + encode(key);

// Returns the URL fragment of a key. `?key` distinguishes a key that ends with a slash from the folder.
export const keyHashOf = (key) => hashOf(key) + (key.endsWith("/") ? "?key" : "");

// Whether a key can be used in a URL path. Empty, "." and ".." segments would be normalized to a different key.
function isPath(key) {
  const parts = key.split("/");
  return !(parts.includes(".") || parts.includes("..") || parts.slice(0, -1).includes(""));
}

// Whether a listed key can be written back under the same name. Transactions can create keys that cannot: the
// node rejects paths with unprintable characters, and lists invalid UTF-8 as U+FFFD.
export const canBeWritten = (key) => isPath(key) && !/(?! )[\p{C}\p{Z}\ufffd]/u.test(key);

export function routePath(route, key) {
  if (!isPath(key)) {
    throw new Error('Invalid key: a path segment cannot be empty, "." or "..".');
  }
  return `../${route}/${encode(key)}`;
}

export const keyPath = (key) => routePath("v1/kv", key);

// --- requests -------------------------------------------------------------------------------------

let waiting = 0;
let stale = false; // whether reads use ?stale, which the node serves from its local data

// Awaits a response, and shows the waiting indicator if it is slow.
async function shownWaiting(response) {
  let seen = false;
  const timer = setTimeout(() => {
    seen = true;
    waiting += 1;
    $("waiting").hidden = false;
  }, SLOW_MS);
  try {
    return await response;
  } finally {
    clearTimeout(timer);
    if (seen) waiting -= 1;
    $("waiting").hidden = waiting === 0;
  }
}

let hasLocalReads = true;

// A node stops serving its local data once it cannot confirm that its ACLs are current.
export function setLocalReads(areServed) {
  hasLocalReads = areServed;
  drawStale(!$("stale").hidden && !stale);
}

function drawStale(offered) {
  $("stale-switch").hidden = !stale && !hasLocalReads;
  $("stale").hidden = !stale && !offered;
  $("stale-text").textContent = !hasLocalReads
    ? "The cluster has no leader. This node cannot confirm that its ACLs are current, so it does not show its local data."
    : stale
    ? "Showing this node's local data, which may be stale."
    : "The cluster has no leader, so consistent reads are unavailable.";
  $("stale-switch").textContent = stale ? "Use consistent reads" : "Show this node's local data";
}

// Once the cluster has a leader again, the data that failed to load is reloaded automatically.
let leaderIsBack;
export function leaderSeen() {
  if (stale || $("stale").hidden) return;
  drawStale(false);
  leaderIsBack();
}

// `changed` is called when the user switches the read mode, and `back` when the cluster has a leader again.
export function startStale(changed, back) {
  leaderIsBack = back;
  $("stale-switch").addEventListener("click", () => {
    stale = !stale;
    drawStale(false);
    changed();
  });
}

export const withStale = (path) => (stale && /^(\.\.\/(v1|log|search|batch)|api)\b/.test(path) && !/[?&]stale\b/.test(path)
  ? path + (path.includes("?") ? "&" : "?") + "stale" : path);

/**
 * Sends a request and returns the response. A `signal` marks a background request, which shows no
 * waiting indicator. Throws for any error status except 404; the error has a `status` and a `reason` if
 * the node responded. `timeoutMs` does not include the wait of a blocking query.
 * @param {string} method
 * @param {string} path
 * @param {{ body?: BodyInit | null, signal?: AbortSignal, token?: string, isRead?: boolean, timeoutMs?: number }} options
 */
export async function apiRequest(method, path, options = {}) {
  const { body, signal, token = secret(), isRead = method === "GET", timeoutMs = isRead ? READ_TIMEOUT_MS : WRITE_TIMEOUT_MS } = options;
  const waitMs = Number(/[?&]wait=(\d+)s/.exec(path)?.[1] ?? 0) * 1000;
  const timeout = new AbortController();
  const timer = setTimeout(() => timeout.abort(), timeoutMs + waitMs);
  const unknown = isRead ? "" : UNKNOWN_OUTCOME;
  let response;
  try {
    const headers = token ? { "X-Consul-Token": token } : {};
    // Proves that a write is same-origin, also behind a plain HTTP proxy that rewrites the Host header.
    if (method !== "GET") headers["X-Kvnode-UI"] = "1";
    const sent = fetch(isRead ? withStale(path) : path, { method, body, signal: AbortSignal.any([timeout.signal, signal ?? timeout.signal]), headers, cache: "no-store" });
    response = await (signal ? sent : shownWaiting(sent));
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Error((timeout.signal.aborted ? "The node does not respond." : "The node is unreachable.") + unknown);
  } finally {
    clearTimeout(timer);
  }
  if (isRead && options.token === undefined && token !== secret()) return apiRequest(method, path, options); // the response belongs to the previous user
  const node = response.headers.get("X-Kvnode-Node");
  if (node) $("node").textContent = `served by ${node}`;
  else if (response.status >= 500 && !reasonOf(response)) { // the node may have received the request before the proxy gave up
    throw Object.assign(new Error(`A proxy returned HTTP ${response.status}.${unknown}`), { status: response.status });
  }
  if (!response.ok && response.status !== 404) {
    const text = (await response.text()).trim() || response.headers.get("X-Kvnode-Reason") || "";
    const reason = reasonOf(response);
    if (isRead && (reason === "no_leader" || reason === "out_of_service")) drawStale(true);
    const lacks = response.status === 403 && response.headers.get("X-Kvnode-Lacks");
    const message = lacks ? `${text}: your token lacks ${lacks}.` : text || `The node returned HTTP ${response.status}.`;
    throw Object.assign(new Error(message), { status: response.status, reason });
  }
  if (isRead && !stale && !path.includes("?stale") && response.headers.get("X-Consul-KnownLeader") === "true") drawStale(false);
  return response;
}

// Reads a JSON document. A `query` is sent as the body of a POST request, which changes nothing.
export async function getJson(path, query, token) {
  const response = await apiRequest(query ? "POST" : "GET", path, { body: JSON.stringify(query), token, isRead: true });
  if (response.ok) return response.json();
  throw new Error("Not found. It may have been deleted.");
}

// --- keys -------------------------------------------------------------------------------------------

// Returns the node's limits `ValueBytes`, `CopyKeys` and `CopyBytes`, or none if they cannot be read.
export const readKeyLimits = () => getJson("api/limits?stale").catch(() => ({}));

// Extracts flags from the JSON text as strings, because a JavaScript number cannot hold 64 bits.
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

// Reads a key; `entry` is null if it does not exist. With the index `after`, this is a blocking query. It waits
// for less than a minute, the timeout of most proxies.
export async function readKey(key, { after, signal } = {}) {
  const query = after ? `?ttl&wait=50s&index=${after}` : "?ttl";
  const response = await apiRequest("GET", keyPath(key) + query, { signal });
  const index = Number(response.headers.get("X-Consul-Index"));
  if (response.status === 404) return { index, entry: null };
  const json = await response.text();
  return { index, entry: asEntry(JSON.parse(json)[0], exactFlags(json)[0]) };
}

// Reads one page of the entries under a prefix, or only their keys if `names` is set. `next` is the `after`
// value for the following page, or null on the last page.
export async function readPage(prefix, { after = "", limit, names = false }) {
  const query = `?${names ? "keys" : "recurse&ttl"}&limit=${limit}${after && `&after=${after}`}`;
  const response = await apiRequest("GET", keyPath(prefix) + query);
  const next = response.headers.get("X-Kvnode-Next-After");
  if (response.status === 404) return { found: [], next: null };
  const json = await response.text();
  const found = JSON.parse(json);
  if (names) return { found, next };
  const flags = exactFlags(json);
  return { found: found.map((entry, at) => asEntry(entry, flags[at])), next };
}

// Writes a key with compare-and-set against `entry.index` (0: the key must not exist). Preserves the TTL, which
// restarts, and the lock with its LockIndex. Returns the key's new index, or 0 on a conflict.
export async function writeKey(key, entry, content) {
  const query = new URLSearchParams({ flags: content.flags });
  if (entry.session) {
    query.set("acquire", entry.session);
    query.set("if-index", entry.index);
  } else query.set("cas", entry.index);
  if (entry.ttl) query.set("ttl", entry.ttl);
  const response = await apiRequest("PUT", `${keyPath(key)}?${query}`, { body: new Blob([asBytes(content)]) });
  return (await response.text()).trim() === "true" ? Number(response.headers.get("X-Kvnode-Index")) : 0;
}

// Deletes a key with compare-and-set. Returns the index of the delete, or 0 on a conflict.
export async function deleteKey(key, entry) {
  const response = await apiRequest("DELETE", `${keyPath(key)}?cas=${entry.index}`);
  return (await response.text()).trim() === "true" ? Number(response.headers.get("X-Kvnode-Index")) : 0;
}
