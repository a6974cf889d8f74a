// @ts-check
// Reads the steps of an undo, and writes them with compare-and-set. See also `undo-plan.js`.

import { apiRequest, canBeWritten, getJson, keyPath } from "./api.js";
import { counted } from "./dom.js";
import { decodeBase64 } from "./encoding.js";
import { allowed } from "./permissions.js";
import { isOpen, stepOf } from "./undo-plan.js";
import { failureOf, pagesOfChanges } from "./writes.js";

/** @import { Skipped, Step } from "./undo-plan.js" */
/** @typedef {{ Keys: number, Bytes: number }} Limits */
/** @typedef {{ progress?: (keysDone: number) => void, signal?: AbortSignal }} ReadOptions */

/**
 * @typedef {object} Effect
 * @property {number} restored
 * @property {number} deleted
 * @property {Step[]} raced The steps whose keys another client changed first.
 * @property {number} left The number of steps that remain.
 * @property {string} problem The error that ended the work, or empty.
 */

const ITEM_BYTES = 120; // the JSON around a key and its value

let running = 0;
window.addEventListener("beforeunload", (event) => {
  if (running) event.preventDefault();
});

/**
 * Marks the steps under a prefix that the token may not write.
 * @param {string} prefix
 * @param {Step[]} steps
 */
async function skipDenied(prefix, steps) {
  const [writesAll, writesAny] = await allowed(
    `key:write:all:${prefix}`,
    `key:write:any:${prefix}`,
  );
  if (writesAll) return;
  const open = steps.filter(isOpen);
  const permitted = writesAny
    ? await allowed(...open.map(({ key }) => `key:write:one:${key}`))
    : [];
  open.forEach((step, at) => {
    if (!permitted[at]) {
      Object.assign(step, { skip: "your token may not change it", isConflict: false });
    }
  });
}

/**
 * Marks the keys that expired after the write. Only a key's own history shows why it is gone.
 * @param {Step[]} steps
 * @param {AbortSignal} [signal]
 */
async function markExpired(steps, signal) {
  for (const step of steps) {
    if (!step.isConflict || step.current || !step.before?.TTL || !canBeWritten(step.key)) continue;
    const response = await apiRequest("GET", `${keyPath(step.key)}?history&limit=1`, { signal });
    step.isExpired = response.ok && (await response.json())[0]?.By === "expire";
  }
}

/**
 * Returns the `steps` that revert a write under a prefix. `isWhole` confirms that it has no others.
 * @param {string} prefix
 * @param {number} index
 * @param {ReadOptions} options
 */
export async function readUndo(prefix, index, { progress, signal } = {}) {
  const steps = [];
  let isWhole = true;
  for await (const { Changes, IsWhole = false } of pagesOfChanges(prefix, index, signal)) {
    steps.push(...Changes.map(stepOf));
    isWhole &&= IsWhole;
    progress?.(steps.length);
  }
  // The keys are in order, so all are in the folder of the first and the last.
  let shared = steps[0]?.key ?? "";
  while (shared && !steps.at(-1)?.key.startsWith(shared)) shared = shared.replace(/[^/]*\/?$/, "");
  await skipDenied(shared, steps);
  await markExpired(steps, signal);
  return { steps, isWhole };
}

/**
 * Returns the limits of one atomic write.
 * @returns {Promise<Limits>}
 */
export const readLimits = () => getJson("../batch");

/**
 * Groups steps into requests, in their order.
 * @param {Step[]} steps
 * @param {Limits} limits
 */
export function batchesOf(steps, limits) {
  /** @type {Step[][]} */
  const batches = [];
  let freeBytes = 0;
  for (const step of steps) {
    const bytes = ITEM_BYTES + 3 * step.key.length + (step.before?.Value?.length ?? 0);
    const batch = batches.at(-1);
    if (batch && batch.length < limits.Keys && bytes <= freeBytes) batch.push(step);
    else {
      batches.push([step]);
      freeBytes = limits.Bytes;
    }
    freeBytes -= bytes;
  }
  return batches;
}

/** @param {Step} step */
const indexOf = ({ current }) => current?.ModifyIndex ?? 0;

/** @param {Step} step */
async function writeOne(step) {
  const { key, before } = step;
  const query = new URLSearchParams({
    cas: String(indexOf(step)),
    ...(before && { flags: before.Flags }),
    ...(before?.TTL && { ttl: before.TTL }),
  });
  const body = before && new Blob([decodeBase64(before.Value)]);
  const response = await apiRequest(before ? "PUT" : "DELETE", `${keyPath(key)}?${query}`, {
    body,
  });
  return (await response.text()).trim() === "true";
}

/** @param {Step} step */
function itemOf(step) {
  const { key, before } = step;
  const item = { Key: key, Index: indexOf(step) };
  if (!before) return { ...item, Delete: true };
  return { ...item, Value: before.Value ?? "", Flags: before.Flags, TTL: before.TTL || undefined };
}

/**
 * Writes a batch atomically. If keys have changed concurrently, it writes nothing and returns their
 * steps.
 * @param {Step[]} batch
 */
async function write(batch) {
  if (batch.length === 1 && canBeWritten(batch[0].key)) {
    return (await writeOne(batch[0])) ? [] : batch;
  }
  const body = JSON.stringify(batch.map(itemOf)).replace(/"Flags":"(\d+)"/g, '"Flags":$1');
  try {
    const { ok } = await apiRequest("PUT", "../batch", { body });
    if (!ok) throw new Error("/batch was not found. A proxy may block it.");
    return [];
  } catch (error) {
    const { status, message, reason } = failureOf(error);
    if (status !== 409 || !message.startsWith("{")) throw error;
    /** @type {{ Errors: { OpIndex: number, What: string }[] }} */
    const { Errors } = JSON.parse(message);
    const messages = new Set(Errors.map(({ What }) => What));
    if (reason !== "cas_failed") throw new Error([...messages].join("; "), { cause: error });
    return Errors.map(({ OpIndex }) => batch[OpIndex]);
  }
}

/**
 * Writes steps in order. A race with another client ends the work, unless `skipsRaces` is set.
 * @param {Step[]} steps
 * @param {Limits} limits
 * @param {ReadOptions & { skipsRaces?: boolean }} options
 */
export async function applySteps(steps, limits, { skipsRaces, progress, signal } = {}) {
  const waiting = batchesOf(steps, limits).reverse();
  /** @type {Effect} */
  const effect = { restored: 0, deleted: 0, left: 0, raced: [], problem: "" };
  running += 1;
  while (!effect.problem && !signal?.aborted && (skipsRaces || !effect.raced.length)) {
    const batch = waiting.pop();
    if (!batch) break;
    try {
      const raced = new Set(await write(batch));
      effect.raced.push(...raced);
      if (!raced.size) for (const { before } of batch) effect[before ? "restored" : "deleted"] += 1;
      else if (raced.size < batch.length) waiting.push(batch.filter((step) => !raced.has(step)));
      progress?.(effect.restored + effect.deleted);
    } catch (error) {
      effect.problem = failureOf(error).message;
    }
  }
  running -= 1;
  return { ...effect, left: steps.length - effect.restored - effect.deleted - effect.raced.length };
}

/**
 * Describes an effect, and names the first few `skipped` steps.
 * @param {Effect} effect
 * @param {Skipped[]} skipped
 */
export function describeEffect({ restored, deleted }, skipped = []) {
  const done = [
    restored && `restored ${counted(restored, "key")}`,
    deleted && `deleted ${counted(deleted, "key")}`,
  ]
    .filter(Boolean)
    .join(" and ");
  const names = skipped
    .slice(0, 3)
    .map(({ key, skip }) => `${key} (${skip})`)
    .join(", ");
  const summary = done ? `${done[0].toUpperCase()}${done.slice(1)}.` : "Nothing changed.";
  const more = skipped.length > 3 ? ` and ${(skipped.length - 3).toLocaleString()} more` : "";
  return names ? `${summary} Skipped ${names}${more}.` : summary;
}
