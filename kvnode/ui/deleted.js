// Finds the deleted keys of a folder in the history, and offers to restore them all.

import { counted, make } from "./dom.js";
import { skipDenied, stepOf } from "./restore.js";
import { review } from "./review.js";
import { pagesOfChanges, readWrites } from "./writes.js";

const PAGE_WRITES = 5000;
const DELETES_MAX = 1000; // each takes a request

async function* deletingWrites(prefix, signal) {
  for (let after = ""; after !== null;) {
    const log = await readWrites(prefix, { limit: PAGE_WRITES, after, signal });
    yield* log.Writes.filter(({ Deleted }) => Deleted);
    after = log.next;
  }
}

// Returns the `steps` (see `restore.js`) for the keys under a prefix that were deleted and not recreated, newest
// first. Each also has the index, `time` and `cause` of its `write`. `isTruncated` means that older deletes exist.
export async function readDeleted(prefix, { progress, signal } = {}) {
  const [steps, seen] = [[], new Set()];
  let count = 0;
  for await (const { Index: write, Keys, Names } of deletingWrites(prefix, signal)) {
    if (Keys === Names.length && Names.every((name) => seen.has(name))) continue;
    if (count++ === DELETES_MAX) return { steps, isTruncated: true };
    try {
      for await (const { Changes } of pagesOfChanges(prefix, write, signal)) {
        for (const change of Changes.filter(({ Key, New }) => New === null && !seen.has(Key))) {
          seen.add(change.Key);
          if (!change.Current) steps.push({ ...stepOf(change), write, time: change.Time, cause: change.By });
        }
        progress?.(steps.length);
      }
    } catch (error) {
      if (error.status !== 410) throw error; // otherwise the write has just left the history
    }
  }
  return { steps, isTruncated: false };
}

// Returns one option for each delete, which selects it and the later ones. The default is the latest delete of
// a whole folder, because keys that were deleted before it were not part of that folder.
function scopesOf(steps) {
  const preferred = (steps.find(({ cause }) => cause === "delete-tree") ?? steps.at(-1)).write;
  return steps.flatMap(({ write, time }, at) => (steps[at + 1]?.write === write ? [] : make(
    "option", { value: write, selected: write === preferred },
    `${time ? new Date(time).toLocaleString() : `Index ${write}`} · ${counted(at + 1, "key")}`)));
}

// Offers to restore the listed steps. `done` is called after the keys were written.
export async function restoreAll(prefix, listed, done) {
  const keys = new Set(listed.map(({ key }) => key));
  const plan = (steps) => skipDenied(prefix, steps.filter(({ key }) => keys.has(key))
    .map((step) => ({ ...step, skip: step.skip || (step.cause === "expire" ? "its TTL expired" : "") })));
  review({
    title: `Restore deleted keys${prefix && ` in ${prefix}`}`,
    text: "Each key gets its last value, flags and TTL. A key that exists again stays as it is.",
    verb: "Restore",
    scopes: scopesOf(listed),
    steps: await plan(listed),
    total: listed.length,
    read: async (options) => plan((await readDeleted(prefix, options)).steps),
    keepsLater: true,
    done,
  });
}
