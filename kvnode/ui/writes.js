// Reads the history by write: the recent writes under a prefix, their changes, and how far back they reach.

import { apiRequest, getJson, routePath } from "./api.js";
import { ago } from "./timestamps.js";

const PAGE_CHANGES = 5000;
const CHANGE_BYTES = 90; // what the history needs for a change, apart from the value and twice the name

async function readLog(prefix, query, signal) {
  const response = await apiRequest("GET", `${routePath("log", prefix)}?${query}`, { signal });
  if (!response.ok) throw new Error("This node is running an older version, which cannot list changes.");
  const json = (await response.text()).replace(/"Flags":(\d+)/g, '"Flags":"$1"'); // a number cannot hold 64 bits
  return { ...JSON.parse(json), next: response.headers.get("X-Kvnode-Next-After") };
}

// Reads a page of writes, newest first. `next` is the `after` value for the following page, or null.
export const readWrites = (prefix, { limit, after, since, signal }) => readLog(
  prefix, `limit=${limit}${after ? `&after=${after}` : ""}${since ? `&since=${since}` : ""}`, signal);

// Yields the changes of one write in pages. Fails with the status 410 if the history lacks any of them.
export async function* pagesOfChanges(prefix, index, signal) {
  for (let after = ""; after !== null;) {
    const page = await readLog(prefix, `write=${index}&limit=${PAGE_CHANGES}${after && `&after=${after}`}`, signal);
    yield page;
    after = page.next;
  }
}

// Reads only the limits and the extent of the history.
export const readReach = (prefix) => readWrites(prefix, { limit: 0 });

function pointOf({ Index, Time }) {
  if (!Time) return `index ${Index}`;
  const time = new Date(Time);
  return `${time.toLocaleString([], { dateStyle: "medium", timeStyle: "short" })} (${ago(time)})`;
}

export function describeReach({ Oldest, AllSince, Undoable }) {
  if (!Oldest) return Undoable.Keys ? "The history is empty." : "The history is off, so changes cannot be undone.";
  const reach = `The history reaches back to ${pointOf(Oldest)}.`;
  if (AllSince?.Index === Oldest.Index) return reach;
  return `${reach} ${AllSince ? `Before ${pointOf(AllSince)}, it` : "It"} has only the changes of rarely written keys.`;
}

// Returns whether the history would keep the delete of a folder: "yes", "no" or "maybe".
export async function keepsDelete(prefix) {
  const [{ Undoable }, { Keys, Bytes }] = await Promise.all([readReach(prefix), getJson(`${routePath("usage/keys", prefix)}?limit=1`)]);
  // `Bytes` counts names and values once. A name is longer than the prefix, and the names may be all of it.
  const [least, most] = [Bytes + Keys * (CHANGE_BYTES + prefix.length), 2 * Bytes + Keys * CHANGE_BYTES];
  if (Keys > Undoable.Keys || least > Undoable.Bytes) return "no";
  return most > Undoable.Bytes ? "maybe" : "yes";
}
