// The right-hand pane, which shows, edits, saves and deletes one key. Unsaved edits are never discarded without
// the user's consent: a concurrent change is displayed next to them.

import { allowed, isGrantedTo, may } from "./permissions.js";
import { Watcher } from "./watch.js";
import { describeBreakage } from "./code-editor.js";
import { apiRequest, deleteKey, keyHashOf, keyPath, readKey, withStale, writeKey } from "./api.js";
import { keepCurrent } from "./freshness.js";
import { clearHistory, loadHistory, purgeHistory, readHistory } from "./history.js";
import { $, changed, counted, make, perform, redraw, saveFile, toast } from "./dom.js";
import { asBytes, asDuration, checkFlags } from "./encoding.js";
import { link } from "./page.js";
import { readMarks } from "./sensitive.js";
import { formatDuration, timeOf } from "./timestamps.js";
import { forgetUndo, offerUndo } from "./undo.js";
import { drawValue, isSameValue, mayReplace, NO_TEXT, putValue, replaceValue, startValue, typedValue } from "./value.js";
import { readNewName, readReach } from "./writes.js";

const POLLED_REVISIONS = 4;
const BLANK = { index: 0, lock: 0, session: "", ttl: "", flags: "0", size: 0, ...NO_TEXT };

let key = null; // the open key; "" for a new key, null if none is open
let base = BLANK; // the entry that the edit is based on, or that the user chose to overwrite
let theirs; // the concurrently changed entry; null if it was deleted, undefined if it is unchanged
let shown = null; // the key whose text the editor holds
let earlier = null; // the latest replaced value that the editor or its undo history holds, with its `index`
let oldestIndex = Infinity; // of all such values
let saving = false;
let isWritable = true; // whether the token may change the open key
let isSensitive = () => true; // by the marks that were read after the open key
let revealed = null; // the key whose sensitive values the user has asked for or typed
let suggested = ""; // the prefilled name of a new key
let onKeyChanged = () => {}; // called with the open key after a save or a delete

const watcher = new Watcher();

export const openedKey = () => key;
const isDirty = () => key !== null && !$("form").inert
  && (base.isReplaced || !isSameValue(typedValue(), base) || (key === "" && ($("key").value !== suggested || $("ttl").value !== "")));

const isMasked = () => Boolean(key) && key !== revealed && isSensitive(key);

export const mayLeave = () => !isDirty()
  || confirm(`Discard unsaved changes to ${key === "" ? "the new key" : key}?`);

// Whether another token may take over the editor. Unsaved edits stay for one that may save them.
export async function handOver(token) {
  if (!isDirty() || await isGrantedTo(token, `key:write:one:${key || $("key").value}`)) return true;
  if (!mayLeave()) return false;
  closeKey();
  return true;
}

// --- rendering ---------------------------------------------------------------------------------

const fact = (name, ...values) => make("div", { key: name }, make("dt", {}, name), make("dd", {}, ...values));
const indexFact = (name, index) => fact(name, timeOf(index), make("span", { className: "quiet" }, ` at index ${index}`));

function drawMetadata() {
  $("form").classList.toggle("masked", isMasked());
  $("facts").hidden = key === "";
  redraw($("facts"), ...(base.index ? [
    ...(base.index > base.created ? [indexFact("modified", base.index)] : []),
    indexFact("created", base.created),
    ...(isMasked() ? [] : [fact("size", counted(base.size, "byte"))]),
    ...(base.ttl ? [fact("TTL", `${formatDuration(base.ttl)}, restarts on every save`)] : []),
    ...(base.lock ? [fact("lock index", base.lock)] : []),
    ...(base.session ? [fact("held by session", base.session)] : []),
  ] : [fact("state", "does not exist")]));
}

function drawButtons() {
  const dirty = isDirty();
  $("dirty").hidden = !dirty;
  $("reset").disabled = !dirty;
  $("save").disabled = saving || !isWritable || (key !== "" && base.index !== 0 && !dirty);
}

// The flags that "Keep my version" keeps: those of the other client, unless the user has edited them.
const keptFlags = () => (theirs && typedValue().flags === base.flags ? theirs.flags : typedValue().flags);

function describeFlags() {
  return theirs.flags === base.flags ? "" : `It changed the flags from ${base.flags} to ${theirs.flags}; keeping your version sets them to ${keptFlags()}. `;
}

let notice = ""; // stays until the editor's state changes

function drawNotice(text = notice) {
  notice = text;
  const offered = theirs !== undefined;
  $("news").hidden = !offered && !text;
  $("news-choice").hidden = !offered;
  $("theirs-box").hidden = !theirs;
  $("theirs").textContent = theirs?.text ?? "";
  $("take").textContent = theirs === null ? "Discard my version" : "Load the new value";
  if (theirs || (offered && !text)) {
    text = theirs ? `Another client changed this key. ${describeFlags()}Your edits are not saved yet.`
      : `This key was deleted${base.ttl ? " or has expired" : ""}. Its value is still in the editor.`;
  }
  redraw($("news-text"), text);
}

function drawRights() {
  $("form").classList.toggle("read-only", !isWritable);
  $("flags").readOnly = !isWritable;
  $("purge").hidden = !may.writeCluster;
  drawValue();
}

function draw() {
  const creating = key === "";
  $("form").inert = false;
  $("empty").hidden = key !== null;
  $("form").hidden = key === null;
  if (key === null) return;
  $("form-title").textContent = creating ? "New key" : key;
  $("key-field").hidden = $("ttl-field").hidden = !creating;
  $("key").disabled = !creating; // a hidden required field would block form submission
  $("download").hidden = $("delete").hidden = base.index === 0;
  if (base.index) $("download").href = withStale(`${keyPath(key)}?raw`);
  $("past").hidden = creating;
  drawMetadata();
  drawNotice();
  drawHistory();
  drawRights();
}

function setEarlier(value) {
  earlier = value;
  oldestIndex = value ? Math.min(oldestIndex, value.index) : Infinity;
}

function show(name, entry) {
  if (name !== shown) setEarlier(null);
  else if (base.index && base.index !== entry.index) setEarlier(base);
  [key, base, theirs, notice] = [name, entry, undefined, ""];
  if (name !== revealed) revealed = null;
  putValue(entry, name === "" || name !== shown);
  shown = name;
  draw();
}

// Reads the history if it is open, and returns its revisions.
const drawHistory = async () => (key && $("past").open ? loadHistory(key, loadRevision, key === revealed) : clearHistory());

// The value may have been erased since the list was read.
async function loadRevision(index) {
  const name = key;
  const content = (await drawHistory())?.find((each) => each.index === index)?.content;
  if (content && key === name && replaceValue(content)) setEarlier({ ...content, index });
}

// Updates the history, and removes an erased value from the editor and its undo history. Edited text stays.
async function dropErased(isPolled = false) {
  const [name, held] = [key, earlier];
  const revisions = await drawHistory() ?? (name && held ? (await readHistory(name, POLLED_REVISIONS)).revisions : []);
  if (!held || held !== earlier || key !== name || saving || $("form").inert) return;
  // A purge erases all earlier values, so a newer revision can stand in for one that was not read.
  const isErased = (at) => revisions.findLast(({ index, content, isPurged }) => index >= at && (content || isPurged))?.isPurged;
  if (!isErased(oldestIndex)) return;
  const current = theirs === undefined ? base : theirs;
  if (isErased(held.index) && isSameValue(typedValue(), held) && !(current?.index && isSameValue(held, current))) {
    if (isPolled) toast(`The value in the editor was erased from the history of ${name}.`);
    if (current?.index) show(name, current);
    else discard();
  }
  setEarlier(null);
  if (!isErased(held.index)) setEarlier(held); // it may still be the editor's text
  $("value").clearUndo();
}

function discard() {
  closeKey();
  show(null, BLANK);
  onKeyChanged(null);
}

// --- reading -------------------------------------------------------------------------------------

// Like `readKey`, but also reads the marks, so that they are current before the value is shown.
async function readWithMarks(name, options) {
  const found = await readKey(name, options);
  const marks = await readMarks();
  if (key === name && !options?.signal?.aborted) {
    const wasMasked = isMasked();
    isSensitive = marks;
    if (wasMasked !== isMasked() && !$("form").inert) drawMetadata();
  }
  return found;
}

// Applies the latest state of the open key (null if deleted) without discarding unsaved edits.
function applyUpdate(entry) {
  if (saving || !key || $("form").inert) return;
  if (entry ? entry.index === base.index : !base.index && !theirs) {
    if (!entry || entry.ttl === base.ttl) return;
    base = { ...base, ttl: entry.ttl }; // a TTL renewal does not change the index
    drawMetadata();
  } else if (entry && (!isDirty() || isSameValue(typedValue(), entry))) {
    show(key, entry);
    const time = new Date().toLocaleTimeString();
    drawNotice(`Another client changed this key (${time}, index ${entry.index}). The new value is shown.`);
  } else if (entry || theirs !== null) {
    if (base.index && (!earlier || isSameValue(typedValue(), base))) setEarlier(base);
    theirs = entry;
    drawNotice("");
    if (!entry) explainMove().catch(() => {}); // the notice is right without it
  }
}

function watch() {
  const name = key;
  if (!name || document.hidden || $("form").inert) watcher.stop();
  else watcher.start((options) => readWithMarks(name, options), base.index, ({ entry }) => applyUpdate(entry));
}

async function refreshKey() {
  const [name, began] = [key, base];
  if (!name) return;
  const { entry } = await readWithMarks(name);
  if (key === name && base === began) applyUpdate(entry); // unless the response has been overtaken
}

export function closeKey() {
  key = revealed = null;
  watch();
  draw();
}

// Removes everything but unsaved edits from the editor.
export function forgetKey() {
  clearHistory();
  if (isDirty()) return;
  closeKey();
  show(null, BLANK);
}

// Reads the open key, its history and the right to write it again.
export async function renewKey() {
  const name = key;
  if (!name) return;
  if ($("form").inert) {
    await openKey(name);
    return;
  }
  const [mayWrite] = await allowed(`key:write:one:${name}`);
  if (key !== name || $("form").inert) return;
  isWritable = mayWrite;
  drawRights();
  await refreshKey();
  await dropErased();
  if (key === name) watch();
}

// Returns the revision with the last value of a deleted key, and its `deletion`.
async function lastValueOf(name) {
  const { revisions } = await readHistory(name, 2); // the newest revision is the delete
  return { ...revisions.find((revision) => revision.content || revision.isPurged), deletion: revisions[0] };
}

// Describes where a key has gone, or returns null if its `deletion` was not a move.
async function describeMove(name, deletion) {
  if (deletion?.by !== "move" || deletion.content) return null;
  const target = await readNewName(name, deletion.index).catch(() => undefined);
  return ["This key was moved to ", target ? link(keyHashOf(target), target) : "another name", ` at index ${deletion.index}. Saving it here would create a second key.`];
}

async function explainMove() {
  const name = key;
  const moved = await describeMove(name, (await lastValueOf(name)).deletion);
  if (moved && key === name && theirs === null) drawNotice(moved);
}

// Shows the last value of a deleted key. Returns false if the history has none and the key is still the open
// one.
async function showDeleted(name) {
  const { content, index, isPurged, deletion } = await lastValueOf(name);
  const moved = await describeMove(name, deletion);
  if (isPurged && !moved) throw new Error(`${name} was deleted, and its values were erased from the history.`);
  if (!(content || moved) || key !== name) return key !== name;
  show(name, { ...BLANK, ...content });
  if (content) setEarlier({ ...content, index });
  const how = deletion.by === "expire" ? "This key expired" : "This key was deleted";
  drawNotice(moved ?? `${how} at index ${deletion.index}. Its last value is shown. Save it to restore the key without a TTL.`);
  watch();
  return true;
}

let loads = 0; // the number of calls of `openKey`

export async function openKey(name) {
  const load = ++loads;
  // The name is not enough, because switching to stale reads loads the same key again.
  const isCurrent = () => load === loads && key === name;
  watcher.stop();
  $("form").inert = true; // input during loading would be lost
  key = name;
  let entry;
  try {
    const [found, [mayWrite]] = await Promise.all([readWithMarks(name), allowed(`key:write:one:${name}`)]);
    if (!isCurrent()) return;
    [entry, isWritable] = [found.entry, mayWrite];
    if (!entry) {
      if (await showDeleted(name)) return;
      throw new Error(`Key not found: ${name}`);
    }
  } catch (error) {
    toast(error.message, true);
    if (isCurrent()) closeKey();
    return;
  }
  show(name, entry);
  watch();
  if (!$("keys").checkVisibility()) scrollTo(0, 0); // on a small screen, the editor has replaced the list
}

export function newKey(prefix) {
  watcher.stop();
  isWritable = true;
  $("ttl").value = "";
  show("", { ...BLANK });
  $("key").value = suggested = prefix;
  drawValue();
  $("key").focus();
}

// --- writing --------------------------------------------------------------------------------------

// Writes `sent` if the key still has the index of the entry `began`. Returns the new entry, or null on a
// conflict.
async function write(name, began, sent) {
  let now = { ...BLANK, ttl: key === "" ? asDuration($("ttl").value, "TTL") : "" };
  if (key !== "") {
    now = (await readKey(name)).entry ?? { ...BLANK, ttl: began.ttl }; // reread the TTL: renewals do not change the index
    if (now.index !== began.index) return null;
  }
  const index = await writeKey(name, now, sent);
  if (!index) return null;
  const size = asBytes(sent).length;
  return { ...now, ...sent, index, created: now.created ?? index, size, lock: now.session ? now.lock : 0 };
}

async function save() {
  if (saving || $("form").inert) return; // while a key is loading, the editor still holds the previous key's value
  const [opened, began, sent] = [key, base, typedValue()];
  const creating = opened === "";
  const name = creating ? $("key").value : opened;
  if (base.lock && !base.session
    && !confirm(`${name} is not locked. Saving resets its LockIndex from ${base.lock} to 0. Save anyway?`)) return;
  saving = true;
  drawButtons();
  let written = null;
  let problem = "";
  try {
    checkFlags(sent.flags);
    const breakage = began.index ? describeBreakage(name, began, sent) : "";
    if (breakage && !confirm(`${breakage}\n\nSave ${name} anyway?`)) throw new Error("Not saved.");
    written = await write(name, began, sent);
    if (!written) {
      problem = creating ? "Not saved: this key already exists."
        : "Not saved: another client changed this key.";
    }
  } catch (error) {
    problem = error.message;
  }
  saving = false;
  const isOpen = key === opened && base === began; // false if the user has navigated away
  if (isOpen && written) {
    [key, shown, base, theirs, notice] = [name, name, written, undefined, ""]; // edits made during the save stay in the editor
    if (creating) revealed = name;
    if (began.index) setEarlier(began);
    draw();
    watch();
    toast("Saved.");
    forgetUndo(name);
    onKeyChanged(key);
    return;
  }
  if (written) changed();
  if (isOpen) toast(problem, true);
  else toast(problem ? `${name}: ${problem}` : `Saved ${name}.`, Boolean(problem));
  drawButtons();
  await refreshKey().catch(() => {}); // changes were ignored during the save
}

async function remove() {
  const [name, entry, text, wasDirty] = [key, base, typedValue(), isDirty()];
  const isKept = await readReach(name).then(({ Undoable }) => entry.size < Undoable.Bytes && Undoable.Keys > 0, () => true);
  const notes = [
    wasDirty && "Your unsaved changes will be lost.",
    entry.session ? "A session holds its lock, so Undo will not restore it."
      : !isKept && "The history will not keep its value, so this can be undone only until you close this page.",
  ];
  if (!confirm([`Delete ${name}?`, ...notes].filter(Boolean).join(" "))) return;
  try {
    const deleted = await deleteKey(name, entry);
    const showAgain = () => { if (!isDirty()) location.hash = keyHashOf(name); };
    if (deleted) offerUndo(`Deleted ${name}.`, { name, index: deleted, entries: [{ ...entry, name }], show: showAgain });
    else toast(`Not deleted: another client changed ${name}.`, true);
    if (deleted && key === name && isSameValue(typedValue(), text)) discard();
    else changed(); // another key has been opened since, or there are edits to keep
  } catch (error) {
    toast(error.message, true);
  }
}

function purge() {
  const name = key;
  const stays = (theirs === undefined ? base : theirs)?.index ? " The current value stays. If it is the secret, overwrite or delete it, and then erase." : "";
  perform(`Erase all earlier values of ${name} from the history, also under the names that it was moved from or to? This cannot be undone. Snapshots that were already saved keep them.${stays}`, async () => {
    const { moved, isEqual, remaining, isFiltered } = await purgeHistory(name);
    for (const each of [name, ...moved]) forgetUndo(each);
    $("value").clearUndo();
    if (remaining) alert(`An erased value of ${name} can still be read in other keys.\n\n${remaining}`);
    return `Erased the earlier values of ${[name, ...moved].join(", ")}.${isEqual ? " The current value stays, and equals or contains one of them." : stays}${
      isFiltered ? " Keys that you may not read were not searched for copies." : ""}`;
  });
}

// --- buttons --------------------------------------------------------------------------------------

function takeTheirs() {
  if (!theirs) discard();
  else if (mayReplace()) show(key, theirs);
}

function keepMine() {
  $("flags").value = keptFlags();
  base = { ...(theirs ?? { ...BLANK, ttl: base.ttl }), isReplaced: true }; // enables Save even if the text is unchanged
  notice = `Your version is not saved yet. Click Save to ${theirs ? "overwrite the other client's value" : "create the key again"}.`;
  theirs = undefined;
  draw();
  $("value").focus();
}

// A link cannot send the token header, and a browser would rename the file after the response's type, text/plain.
async function download(event) {
  event.preventDefault();
  const name = key;
  try {
    const response = await apiRequest("GET", $("download").href);
    if (!response.ok) throw new Error(`The key ${name} no longer exists.`);
    saveFile(new Blob([await response.blob()], { type: "application/octet-stream" }), name.split("/").pop());
  } catch (error) {
    toast(error.message, true);
  }
}

export function startEditor(whenPlaced) {
  onKeyChanged = whenPlaced;
  startValue({ openedKey, isDirty, isWritable: () => isWritable, drawButtons });
  $("form").addEventListener("submit", (event) => { event.preventDefault(); save(); });
  $("form").addEventListener("input", drawValue);
  $("flags").addEventListener("input", () => theirs && drawNotice());
  $("delete").addEventListener("click", remove);
  $("purge").addEventListener("click", purge);
  $("download").addEventListener("click", download);
  $("reveal").addEventListener("click", () => {
    revealed = key;
    draw();
    $("value").focus();
  });
  $("take").addEventListener("click", takeTheirs);
  $("keep").addEventListener("click", keepMine);
  $("reset").addEventListener("click", () => (key === "" ? newKey(suggested) : openKey(key)));
  $("past").addEventListener("toggle", drawHistory);
  keepCurrent({ poll: () => dropErased(true).catch(() => {}) }); // a purge wakes no watcher; other reads report failures
  document.addEventListener("visibilitychange", watch);
  window.addEventListener("beforeunload", (event) => { if (isDirty()) event.preventDefault(); });
}
