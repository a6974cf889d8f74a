// What is done with all keys below a prefix: each begins by saying how many they are.

import { ask, askJson, canBeWritten, keyPath, readPage } from "./api.js";
import { $, counted, saveFile, toast } from "./dom.js";
import { asBytes, encodeBase64 } from "./encoding.js";
import { offerUndo } from "./undo.js";

const PAGE_KEYS = 500;
const UNDO_KEYS_MAX = 5000; // what a tab remembers for "Undo"
const UNDO_BYTES_MAX = 64 * 1024 * 1024;

const WORDS = { delete: "Delete", copy: "Copy", move: "Move" };

let task = null; // what was chosen last: `action`, one of WORDS; `prefix`; and `count`, as it was shown
let whenDone = () => {}; // called with the prefix to show

const countKeys = (prefix) => askJson(`${keyPath(prefix)}?keys&count`);

async function* pagesOf(prefix) {
  for (let after = ""; after !== null;) {
    const page = await readPage(prefix, { after, limit: PAGE_KEYS });
    yield page.found;
    after = page.next;
  }
}

// In the form of `kvnode kv export` and `consul kv export`. Flags are written by hand: they use 64 bits.
const exportRow = (entry) => `\t{
\t\t"key": ${JSON.stringify(entry.name)},
\t\t"flags": ${entry.flags},
\t\t"value": "${encodeBase64(asBytes(entry))}"
\t}`;

async function exportFolder(prefix) {
  const parts = []; // the browser can keep them on disk
  let read = 0;
  try {
    for await (const found of pagesOf(prefix)) {
      if (found.length) parts.push(new Blob([read ? ",\n" : "[\n", found.map(exportRow).join(",\n")]));
      read += found.length;
      toast(`Reading: ${counted(read, "key")}`);
    }
    parts.push(read ? "\n]\n" : "[]\n");
    saveFile(new Blob(parts, { type: "application/json" }), `${prefix.split("/").at(-2) ?? "all"}.json`);
    toast(`Exported ${counted(read, "key")}.`);
  } catch (error) {
    toast(error.message, true);
  }
}

async function open(action, prefix) {
  const mine = task = { action, prefix, count: 0 };
  try {
    mine.count = await countKeys(prefix);
  } catch (error) {
    toast(error.message, true);
    return;
  }
  if (task !== mine) return; // something else was chosen meanwhile
  const keys = counted(mine.count, "key");
  $("folder-title").textContent = `${WORDS[action]} ${prefix}`;
  $("folder-text").textContent = action === "delete" ? `${keys} below ${prefix} will be deleted at once.`
    : action === "copy" ? `Copies ${keys} below ${prefix} in one step, without their locks.`
      : `Moves ${keys} below ${prefix} in one step. Locked keys cannot be moved.`;
  $("target-field").hidden = $("overwrite-field").hidden = action === "delete";
  $("target").disabled = action === "delete";
  $("target").value = prefix;
  $("overwrite").checked = false;
  $("folder-problem").textContent = "";
  $("folder-do").textContent = `${WORDS[action]} ${keys}`;
  $("folder-do").className = action === "delete" ? "danger" : "primary";
  $("folder-do").disabled = mine.count === 0;
  $("folder-box").showModal();
  if (action !== "delete") $("target").focus();
}

// Whether the dialog still shows this one: it can be closed while the node works.
const isShown = (mine) => mine === task && $("folder-box").open;

// --- delete, and undo ---------------------------------------------------------------------------------

// Returns null when it is more than a tab should remember.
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
  const entries = await readForUndo(prefix);
  const count = entries?.length ?? await countKeys(prefix);
  if (!isShown(mine)) return; // cancelled: nothing was deleted yet
  const notes = [
    count > mine.count ? `There are ${counted(count, "key")} by now.` : "",
    entries ? "" : "This is too much to be undone here; an export would keep it.",
    entries?.every(({ name }) => canBeWritten(name)) === false ? "Some have names that cannot be brought back here." : "",
  ].filter(Boolean);
  if (notes.length && !confirm(`${notes.join(" ")} Delete ${prefix} now?`)) return;
  const tell = (text) => (entries ? offerUndo(text, prefix, entries, () => whenDone(prefix)) : toast(text));
  try {
    await ask("DELETE", `${keyPath(prefix)}?recurse`);
  } catch (error) {
    const isKnown = error.status < 500; // without an answer nobody knows; "Undo" leaves alone what is there
    if (!isKnown) tell(`It is not known whether the keys below ${prefix} were deleted.`);
    throw error;
  }
  tell(`Deleted ${counted(count, "key")} below ${prefix}.`);
  if (isShown(mine)) whenDone(prefix.slice(0, prefix.lastIndexOf("/", prefix.length - 2) + 1));
}

// --- copy and move --------------------------------------------------------------------------------------

async function transfer(mine) {
  const { action, prefix } = mine;
  const target = $("target").value.replace(/\/*$/, "/");
  if (target === "/" || target === prefix) throw new Error("Choose another folder.");
  const query = new URLSearchParams({ [action]: prefix, recurse: "" });
  if ($("overwrite").checked) query.set("overwrite", "");
  const answer = await ask("PUT", `${keyPath(target)}?${query}`);
  if (answer.status === 404) throw new Error("There is nothing any more to take.");
  const done = Number(answer.headers.get("X-Kvnode-Count"));
  toast(`${action === "copy" ? "Copied" : "Moved"} ${counted(done, "key")} to ${target}.`);
  if (isShown(mine)) whenDone(target);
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
}

// `listed` tells the prefix whose names are listed, `done` shows another one.
export function startFolder(listed, done) {
  whenDone = done;
  $("export").addEventListener("click", () => exportFolder(listed()));
  for (const action of Object.keys(WORDS)) {
    $(`folder-${action}`).addEventListener("click", () => open(action, listed()));
  }
  $("folder-form").addEventListener("submit", submit);
  $("folder-close").addEventListener("click", () => $("folder-box").close());
}
