// Exports, copies, moves and deletes all keys under a prefix. Copy, move and delete first show the number of
// keys.

import { apiRequest, getJson, hashOf, keyPath, readKey, readKeyLimits, readPage } from "./api.js";
import { $, changed, counted, saveFile, sizeOf, toast } from "./dom.js";
import { asBytes, encodeBase64 } from "./encoding.js";
import { offerUndo, stepFromCopy } from "./undo.js";
import { isRunMarker } from "./undo-plan.js";
import { keepsDelete } from "./writes.js";

const PAGE_KEYS = 500;
const UNDO_KEYS_MAX = 5000; // the largest folder that is kept in memory for Undo
const UNDO_BYTES_MAX = 64 * 1024 * 1024;

const WORDS = { delete: "Delete", copy: "Copy", move: "Move" };

let task = null; // the latest operation: `action` (a key of WORDS), `prefix`, the `count` shown to the user, and `kept`

const navigate = (prefix) => { location.hash = hashOf(prefix); };
const countKeys = (prefix) => getJson(`${keyPath(prefix)}?keys&count`);

async function* pagesOf(prefix) {
  for (let after = ""; after !== null;) {
    const page = await readPage(prefix, { after, limit: PAGE_KEYS });
    yield page.found;
    after = page.next;
  }
}

// The format of `kvnode kv export` and `consul kv export`. The JSON is built by hand to preserve 64-bit flags.
const exportRow = (entry) => `\t{
\t\t"key": ${JSON.stringify(entry.name)},
\t\t"flags": ${entry.flags},
\t\t"value": "${encodeBase64(asBytes(entry))}"${entry.ttl ? `,\n\t\t"ttl": ${JSON.stringify(entry.ttl)}` : ""}
\t}`;

async function exportFolder(prefix) {
  const parts = []; // blobs, which the browser can spill to disk
  let read = 0;
  try {
    for await (const page of pagesOf(prefix)) {
      const found = page.filter((entry) => !isRunMarker(entry.name, entry.ttl, () => new TextDecoder().decode(asBytes(entry))));
      if (found.length) parts.push(new Blob([read ? ",\n" : "[\n", found.map(exportRow).join(",\n")]));
      read += found.length;
      toast(`Exporting: ${counted(read, "key")}`);
    }
    parts.push(read ? "\n]\n" : "[]\n");
    saveFile(new Blob(parts, { type: "application/json" }), `${prefix.split("/").at(-2) ?? "all"}.json`);
    toast(`Exported ${counted(read, "key")}.`);
  } catch (error) {
    toast(error.message, true);
  }
}

// Tells whether a delete can be undone. `kept` is the result of `keepsDelete`.
function undoNote({ kept, count }) {
  if (kept === "yes") return "You can undo this under Changes, for as long as the history keeps it.";
  const [reason, result] = kept === "no" ? ["The history will not keep this delete", "It cannot be undone"]
    : ["The history may not keep this delete", "It may be impossible to undo"];
  return `${reason}. ${result}${count <= UNDO_KEYS_MAX ? " after you close this page" : ""}. Export the folder first to keep a copy.`;
}

function limitNote({ CopyKeys, CopyBytes }) {
  return CopyKeys ? ` The limit is ${counted(CopyKeys, "key")} (copy_keys_max) and ${sizeOf(CopyBytes)} (copy_bytes_max).` : "";
}

async function open(action, prefix) {
  let limits;
  const mine = task = { action, prefix, count: 0 };
  try {
    [mine.count, mine.kept, limits] = await Promise.all([
      countKeys(prefix), action === "delete" && keepsDelete(prefix).catch(() => "maybe"), action === "delete" ? {} : readKeyLimits(),
    ]);
  } catch (error) {
    toast(error.message, true);
    return;
  }
  if (task !== mine) return; // another operation has been started since
  const keys = counted(mine.count, "key");
  $("folder-title").textContent = `${WORDS[action]} ${prefix}`;
  $("folder-text").textContent = action === "delete" ? `${keys} under ${prefix} will be deleted.`
    : action === "copy" ? `Copies ${keys} under ${prefix} atomically, without their locks.${limitNote(limits)}`
      : `Moves ${keys} under ${prefix} atomically. Locked keys cannot be moved.${limitNote(limits)}`;
  $("folder-undo").textContent = action === "delete" && mine.count ? undoNote(mine) : "";
  $("folder-undo").className = `callout ${mine.kept === "yes" ? "" : "critical"}`;
  $("target-field").hidden = $("overwrite-field").hidden = action === "delete";
  $("target").disabled = action === "delete";
  $("target").value = prefix;
  $("overwrite").checked = false;
  const isTooLarge = mine.count > limits.CopyKeys;
  $("folder-problem").textContent = isTooLarge ? `The folder has too many keys. ${WORDS[action]} its subfolders one by one.` : "";
  $("folder-do").textContent = `${WORDS[action]} ${keys}`;
  $("folder-do").className = action === "delete" ? "danger" : "primary";
  $("folder-do").disabled = mine.count === 0 || isTooLarge;
  $("folder-box").showModal();
  if (action !== "delete") $("target").focus();
}

// Whether the dialog still shows this operation. The user can close it while a request is pending.
const isShown = (mine) => mine === task && $("folder-box").open;

// --- delete, and undo ---------------------------------------------------------------------------------

// Reads all entries under a prefix. Returns null if they exceed the limits for Undo.
async function readForUndo(prefix) {
  const entries = [];
  let size = 0;
  for await (const found of pagesOf(prefix)) {
    entries.push(...found);
    size += found.reduce((sum, entry) => sum + entry.size, 0);
    if (entries.length > UNDO_KEYS_MAX || size > UNDO_BYTES_MAX) return null;
  }
  return entries;
}

async function deleteAll(mine) {
  const { prefix } = mine;
  const entries = mine.count <= UNDO_KEYS_MAX ? await readForUndo(prefix) : null;
  const count = entries?.length ?? await countKeys(prefix);
  const kept = count > mine.count ? await keepsDelete(prefix).catch(() => "maybe") : mine.kept;
  const wasWarned = mine.kept !== "yes" && mine.count > UNDO_KEYS_MAX;
  if (!isShown(mine)) return; // cancelled before anything was deleted
  const notes = [
    count > mine.count ? `The folder now contains ${counted(count, "key")}.` : "",
    entries || kept === "yes" || wasWarned ? "" : "The folder is too large for Undo. Export it first to keep a copy.",
    entries?.some((entry) => stepFromCopy(entry).skip) ? "Undo will not restore some keys, because of their locks or their names." : "",
  ].filter(Boolean);
  if (notes.length && !confirm(`${notes.join(" ")} Delete ${prefix} now?`)) return;
  let index = 0;
  const notify = (text) => (entries || (index && kept !== "no")
    ? offerUndo(text, { name: prefix, index, entries, count, show: () => navigate(prefix) }) : toast(text));
  try {
    index = Number((await apiRequest("DELETE", `${keyPath(prefix)}?recurse`)).headers.get("X-Kvnode-Index"));
  } catch (error) {
    const isKnown = error.status < 500; // otherwise the outcome is unknown; Undo is safe, as it skips existing keys
    if (!isKnown) notify(`The keys under ${prefix} may or may not have been deleted.`);
    throw error;
  }
  notify(`Deleted ${counted(count, "key")} under ${prefix}.`);
  if (isShown(mine)) navigate(prefix.slice(0, prefix.lastIndexOf("/", prefix.length - 2) + 1));
}

// --- copy and move --------------------------------------------------------------------------------------

// Whether a marker of `kvnode lock --once-per` blocks its job, by the rule of `client/run_markers.py`.
function isLive(marker) {
  const [, sealed] = /^.*, at index (.*)$/s.exec(new TextDecoder().decode(asBytes(marker))) ?? [];
  return Boolean(marker.ttl) && (sealed === undefined || (sealed === String(marker.created) && marker.index > marker.created));
}

// Throws if a transfer would move or replace a live marker, because its job could then run again.
async function checkMarkers({ action, prefix }, target, overwrites) {
  for (let after = ""; after !== null && (overwrites || action === "move");) {
    const page = await readPage(prefix, { after, limit: PAGE_KEYS, names: true });
    for (const name of page.found.filter((each) => each.endsWith("/.last-run"))) {
      for (const key of [action === "move" && name, overwrites && target + name.slice(prefix.length)].filter(Boolean)) {
        const { entry } = await readKey(key);
        if (entry && isLive(entry)) throw new Error(`${key} records a run of kvnode lock --once-per, and this would let the job run again. Use kvnode kv import --from, which leaves it alone.`);
      }
    }
    after = page.next;
  }
}

async function transfer(mine) {
  const { action, prefix } = mine;
  const target = $("target").value.replace(/\/*$/, "/");
  if (target === "/" || target === prefix) throw new Error("Choose a destination other than the source folder or the root.");
  const query = new URLSearchParams({ [action]: prefix, recurse: "" });
  const overwrites = $("overwrite").checked;
  await checkMarkers(mine, target, overwrites);
  if (overwrites) query.set("overwrite", "");
  const response = await apiRequest("PUT", `${keyPath(target)}?${query}`).catch((error) => {
    if (error.reason !== "target_exists") throw error;
    // The server's advice follows the last semicolon, and is in terms of the HTTP API.
    throw new Error(error.message.replace(/[^;]*$/, ' select "Overwrite existing keys" to replace it'));
  });
  if (response.status === 404) throw new Error("The source folder no longer contains any keys.");
  const done = Number(response.headers.get("X-Kvnode-Count"));
  toast(`${action === "copy" ? "Copied" : "Moved"} ${counted(done, "key")} to ${target}.`);
  if (isShown(mine)) navigate(target);
}

async function submit(event) {
  event.preventDefault();
  const mine = task;
  $("folder-do").disabled = true;
  try {
    await (mine.action === "delete" ? deleteAll(mine) : transfer(mine));
    if (isShown(mine)) $("folder-box").close();
  } catch (error) {
    if (isShown(mine)) $("folder-problem").textContent = error.message;
    else toast(error.message, true);
  }
  if (mine === task) $("folder-do").disabled = false;
  changed();
}

// `listed` returns the prefix of the listed folder.
export function startFolder(listed) {
  $("export").addEventListener("click", () => exportFolder(listed()));
  for (const action of Object.keys(WORDS)) {
    $(`folder-${action}`).addEventListener("click", () => open(action, listed()));
  }
  $("folder-form").addEventListener("submit", submit);
}
