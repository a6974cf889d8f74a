// @ts-check
// Reads the history by write: the recent writes under a prefix, their changes, and their reach.

import { apiRequest, getJson, routePath } from "./api.js";
import { ago } from "./timestamps.js";

/**
 * The state of a key. With `Missing`, the history lacks it, and the other fields are absent.
 * @typedef {object} Entry
 * @property {string | null} Value In base64.
 * @property {string} Flags A string, because a number cannot hold 64 bits.
 * @property {string} [TTL]
 * @property {string} [Session]
 * @property {number} [ModifyIndex]
 * @property {"purged" | "trimmed" | "replaced"} [Missing] Only `review.js` sets "replaced".
 */

/**
 * @typedef {object} Change
 * @property {string} Key
 * @property {string} [By]
 * @property {Entry | null} Old
 * @property {Entry | null} New
 * @property {Entry | null} [Current] Present if the key has changed since.
 */

/**
 * @typedef {object} Write
 * @property {number} Index
 * @property {string} [Time]
 * @property {string} [Author]
 * @property {string} [AuthorName]
 * @property {string} [authorLabel] Added by the UI.
 * @property {string[]} By
 * @property {number} Keys
 * @property {number} Created
 * @property {number} Changed
 * @property {number} Deleted
 * @property {string} Prefix
 * @property {string[]} Names
 * @property {{ Writes: number, Index: number, Time: string, Prefix: string }} [Folded]
 */

/** @typedef {{ Index: number, Time?: string }} Point */

/**
 * @typedef {object} Log
 * @property {number} Index
 * @property {Point | null} Oldest
 * @property {Point | null} AllSince
 * @property {boolean} IsFiltered
 * @property {{ Keys: number, Bytes: number }} Undoable
 * @property {Write[]} Writes Newest first.
 * @property {string | null} next The `after` value of the next page.
 */

/**
 * @typedef {object} WritesQuery
 * @property {number} limit
 * @property {string | null} [after]
 * @property {number} [since]
 * @property {string} [until]
 * @property {string} [author]
 * @property {string} [kind]
 * @property {boolean} [fold]
 */

const PAGE_CHANGES = 5000;
/** The history's space for a change, apart from the value and twice the name. */
const CHANGE_BYTES = 90;

/**
 * Types a caught error. It has a `status` if the node responded.
 * @param {unknown} error
 * @returns {Error & { status?: number, reason?: string }}
 */
export const failureOf = (error) => (error instanceof Error ? error : new Error(String(error)));

/**
 * @param {string} prefix
 * @param {string} query
 * @param {AbortSignal} [signal]
 */
async function readLog(prefix, query, signal) {
  const response = await apiRequest("GET", `${routePath("log", prefix)}?${query}`, { signal });
  if (!response.ok) throw new Error("/log/ was not found. A proxy may block it.");
  const json = (await response.text()).replace(/"Flags":(\d+)/g, '"Flags":"$1"');
  return { ...JSON.parse(json), next: response.headers.get("X-Kvnode-Next-After") };
}

/**
 * Reads a page of writes.
 * @param {string} prefix
 * @param {WritesQuery} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<Log>}
 */
export function readWrites(prefix, { limit, ...optional }, signal) {
  const query = new URLSearchParams({ limit: String(limit) });
  for (const [name, value] of Object.entries(optional)) {
    if (value) query.set(name, String(value));
  }
  return readLog(prefix, String(query), signal);
}

/**
 * Yields the changes of one write in pages. Fails with the status 410 if the history lacks any.
 * @param {string} prefix
 * @param {number} index
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<{ Changes: Change[], IsWhole?: boolean }>}
 */
export async function* pagesOfChanges(prefix, index, signal) {
  for (let after = ""; after !== null;) {
    const query = `write=${index}&limit=${PAGE_CHANGES}${after && `&after=${after}`}`;
    const page = await readLog(prefix, query, signal);
    yield page;
    after = page.next;
  }
}

/**
 * Returns the name to which a write moved a key, or undefined if the visible changes do not tell.
 * @param {string} key
 * @param {number} index
 */
export async function readNewName(key, index) {
  const changes = (await Array.fromAsync(pagesOfChanges("", index))).flatMap((p) => p.Changes);
  const { sources = [], targets = [] } = Object.groupBy(changes, ({ New }) =>
    New ? "targets" : "sources",
  );
  // The move of a folder keeps the order of its keys, and the last segment of each name.
  const isRename = sources.length === 1 && targets.length === 1;
  const at = sources.findIndex(({ Key }) => Key === key);
  const old = sources[at]?.Old;
  const candidates = (sources.length === targets.length ? [targets[at]] : targets).filter(
    (each) =>
      (isRename || each?.Key.split("/").at(-1) === key.split("/").at(-1)) &&
      (old?.Missing || each.New?.Missing || each.New?.Value === old?.Value),
  );
  return candidates.length === 1 ? candidates[0].Key : undefined;
}

/**
 * Reads only the limits and the extent of the history.
 * @param {string} prefix
 */
export const readReach = (prefix) => readWrites(prefix, { limit: 0 });

/** @param {Point} point */
function pointOf({ Index, Time }) {
  if (!Time) return `index ${Index}`;
  const time = new Date(Time);
  return `${time.toLocaleString([], { dateStyle: "medium", timeStyle: "short" })} (${ago(time)})`;
}

/**
 * States how far back the history is complete for the prefix of a log.
 * @param {Log} log
 */
export function describeReach({ Oldest, AllSince, Undoable }) {
  if (!Oldest && !Undoable.Keys) return "The history is off, so changes cannot be undone.";
  if (!Oldest) return "The history is empty.";
  if (!AllSince) {
    return `The history reaches back to ${pointOf(Oldest)}, but may lack changes here.`;
  }
  const complete = `The history has every change here since ${pointOf(AllSince)}.`;
  if (AllSince.Index === Oldest.Index) return complete;
  return `${complete} Before that, back to ${pointOf(Oldest)}, some may be missing.`;
}

/**
 * Returns whether the history would keep the delete of a folder: "yes", "no" or "maybe".
 * @param {string} prefix
 */
export async function keepsDelete(prefix) {
  const [{ Undoable }, { Keys, Bytes }] = await Promise.all([
    readReach(prefix),
    getJson(`${routePath("usage/keys", prefix)}?limit=1`),
  ]);
  // `Bytes` counts names and values once. The names take between the prefix and all of it.
  const least = Bytes + Keys * (CHANGE_BYTES + prefix.length);
  const most = 2 * Bytes + Keys * CHANGE_BYTES;
  if (Keys > Undoable.Keys || least > Undoable.Bytes) return "no";
  return most > Undoable.Bytes ? "maybe" : "yes";
}
