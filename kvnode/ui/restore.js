// Brings keys back to an earlier state, by writing forward with compare-and-set.
//
// A *step* describes one key: its entries `before` and `after` the change that is reverted, and its `current`
// entry. An entry has the API's format with `Flags` as a string, and is null if the key does not exist. A step
// `isDone` if the key already is as it was, and `isConflict` if it has changed again. `skip` is the reason
// why it must not be written.

import { apiRequest, canBeWritten, keyPath } from "./api.js";
import { counted } from "./dom.js";
import { decodeBase64 } from "./encoding.js";
import { allowed } from "./permissions.js";
import { pagesOfChanges } from "./writes.js";

const LOCK_FLAGS = ["3304740253564472344", "16210313421097356768"]; // mark the keys of Consul's locks and semaphores
const TRANSACTION = { Keys: 128, Bytes: 512 * 1024 }; // the default limits
const ITEM_BYTES = 120; // the JSON around a key and its value

let running = 0;
window.addEventListener("beforeunload", (event) => { if (running) event.preventDefault(); });

const isSame = (a, b) => (a && b ? !a.Missing && !b.Missing && ["Value", "Flags", "TTL"].every((field) => a[field] === b[field]) : a === b);

function reasonToSkip(key, before, after, current) {
  if (before?.Missing) return before.Missing === "purged" ? "its value was erased" : "its value is no longer in the history";
  if (current?.Session) return "a session holds it";
  if ([before, after, current].some((entry) => LOCK_FLAGS.includes(entry?.Flags))) return "it belongs to a lock or semaphore";
  if (before?.Session) return "a session held it";
  return key.includes("\ufffd") ? "its name cannot be written from a browser" : ""; // invalid UTF-8 is listed as U+FFFD
}

// Returns the step that reverts a change of the API.
export function stepOf({ Key: key, Old: before, New: after, Current: current = after }) {
  const isDone = isSame(before, current) && !before?.Session && !current?.Session;
  const skip = isDone ? "" : reasonToSkip(key, before, after, current);
  return { key, before, after, current, isDone, skip, isConflict: !isDone && !skip && !isSame(after, current) };
}

export const isOpen = (step) => !step.isDone && !step.skip;

// Marks the steps under a prefix that the token may not write.
export async function skipDenied(prefix, steps) {
  const [writesAll, writesAny] = await allowed(`key:write:all:${prefix}`, `key:write:any:${prefix}`);
  if (writesAll) return steps;
  const open = steps.filter(isOpen);
  const permitted = writesAny ? await allowed(...open.map(({ key }) => `key:write:one:${key}`)) : [];
  open.forEach((step, at) => {
    if (!permitted[at]) Object.assign(step, { skip: "your token may not change it", isConflict: false });
  });
  return steps;
}

// Returns the steps that revert a write under a prefix. `progress` receives the number read so far.
export async function readUndo(prefix, index, { progress, signal } = {}) {
  const steps = [];
  for await (const { Changes } of pagesOfChanges(prefix, index, signal)) {
    steps.push(...Changes.map(stepOf));
    progress?.(steps.length);
  }
  let shared = steps[0]?.key ?? ""; // the keys are in order, so all are in the folder of the first and the last
  while (shared && !steps.at(-1).key.startsWith(shared)) shared = shared.replace(/[^/]*\/?$/, "");
  return skipDenied(shared, steps);
}

// --- writing -----------------------------------------------------------------------------------------

// Returns the limits of one atomic write. Until an upgrade is finalized, transactions stand in for batches.
export async function readLimits() {
  const response = await apiRequest("GET", "../batch");
  const limits = response.ok && await response.json();
  return limits?.Keys ? limits : TRANSACTION;
}

// Groups steps into requests. Transactions have no TTLs, so such a key is then written alone.
export function batchesOf(steps, limits) {
  const batches = [];
  let [batch, size] = [null, 0];
  for (const step of steps) {
    if (step.before?.TTL && limits === TRANSACTION) {
      batches.push([step]);
      continue;
    }
    const length = ITEM_BYTES + 3 * step.key.length + (step.before?.Value?.length ?? 0);
    if (!batch || batch.length === limits.Keys || size + length > limits.Bytes) {
      batches.push(batch = []);
      size = 0;
    }
    batch.push(step);
    size += length;
  }
  return batches;
}

const indexOf = ({ current }) => current?.ModifyIndex ?? 0;

async function writeOne(step) {
  const { key, before } = step;
  const query = new URLSearchParams({ cas: indexOf(step), ...before && { flags: before.Flags }, ...before?.TTL && { ttl: before.TTL } });
  const body = before && new Blob([decodeBase64(before.Value)]);
  const response = await apiRequest(before ? "PUT" : "DELETE", `${keyPath(key)}?${query}`, { body });
  return (await response.text()).trim() === "true";
}

function itemOf(step, isTransaction) {
  const { key, before } = step;
  const item = { Key: key, Index: indexOf(step), ...before && { Value: before.Value ?? "", Flags: before.Flags, TTL: before.TTL || undefined } };
  return isTransaction ? { KV: { ...item, Verb: before ? "cas" : "delete-cas" } } : { ...item, ...!before && { Delete: true } };
}

// Writes a batch atomically. If keys have changed concurrently, it writes nothing and returns their steps.
async function write(batch, isTransaction) {
  if (batch.length === 1 && canBeWritten(batch[0].key)) return await writeOne(batch[0]) ? [] : batch;
  const body = JSON.stringify(batch.map((step) => itemOf(step, isTransaction))).replace(/"Flags":"(\d+)"/g, '"Flags":$1');
  try {
    const { ok } = await apiRequest("PUT", isTransaction ? "../v1/txn" : "../batch", { body });
    if (!ok) throw new Error("The node is running an older version. Try again.");
    return [];
  } catch (error) {
    if (error.status !== 409 || !error.message.startsWith("{")) throw error;
    const { Errors } = JSON.parse(error.message);
    const other = Errors.find(({ What }) => !/(index is stale|a session holds the key)$/.test(What));
    if (other) throw new Error(other.What);
    return Errors.map(({ OpIndex }) => batch[OpIndex]);
  }
}

// Writes steps, and returns the effect: the numbers of keys `restored` and `deleted`, the steps that `raced`
// with another client, the number `left` unwritten, and the `problem` that ended the work. A race ends it too,
// unless `skipsRaces` is set. `progress` receives the number of keys written so far.
export async function applySteps(steps, limits, { skipsRaces, progress, signal } = {}) {
  const waiting = batchesOf(steps, limits).reverse();
  const effect = { restored: 0, deleted: 0, raced: [], problem: "" };
  running += 1;
  while (waiting.length && !effect.problem && !signal?.aborted && (skipsRaces || !effect.raced.length)) {
    const batch = waiting.pop();
    try {
      const raced = new Set(await write(batch, limits === TRANSACTION));
      effect.raced.push(...raced);
      if (!raced.size) for (const { before } of batch) effect[before ? "restored" : "deleted"] += 1;
      else if (raced.size < batch.length) waiting.push(batch.filter((step) => !raced.has(step)));
      progress?.(effect.restored + effect.deleted);
    } catch (error) { // a node may be configured for smaller transactions
      if (error.status === 413 && limits === TRANSACTION && batch.length > 1) waiting.push(batch.splice(batch.length >> 1), batch);
      else effect.problem = error.message;
    }
  }
  running -= 1;
  return { ...effect, left: steps.length - effect.restored - effect.deleted - effect.raced.length };
}

// Describes an effect, and names the first few `skipped` steps.
export function describeEffect({ restored, deleted }, skipped = []) {
  const done = [restored && `restored ${counted(restored, "key")}`, deleted && `deleted ${counted(deleted, "key")}`].filter(Boolean).join(" and ");
  const names = skipped.slice(0, 3).map(({ key, skip }) => `${key} (${skip})`).join(", ");
  return (done ? `${done[0].toUpperCase()}${done.slice(1)}.` : "Nothing changed.")
    + (names && ` Skipped ${names}${skipped.length > 3 ? ` and ${(skipped.length - 3).toLocaleString()} more` : ""}.`);
}
