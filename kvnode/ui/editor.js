// One key on the right: shown, edited, saved, deleted. Typed text leaves the editor only when its user says
// so: whatever comes from the node while something is unsaved is offered beside it.

import { secret } from "./token.js";
import { Follower } from "./watch.js";
import { placeOf } from "./keys.js";
import { ask, deleteKey, keyPath, readKey, withStale, writeKey } from "./api.js";
import { loadPast, readPast } from "./history.js";
import { $, counted, make, saveFile, toast } from "./dom.js";
import { asBytes } from "./encoding.js";
import { timeOf } from "./timestamps.js";
import { forgetUndo, offerUndo } from "./undo.js";
import { drawValue, isSameValue, NO_TEXT, putValue, replaceValue, startValue, typedValue } from "./value.js";

const BLANK = { index: 0, lock: 0, session: "", ttl: "", flags: "0", size: 0, ...NO_TEXT };

let key = null; // the open key; "" while a new one is being made
let base = BLANK; // the entry that the text in the editor began with, or agreed to replace
let theirs; // what somebody else has made of the entry meanwhile; null: deleted; undefined: no news
let shown = null; // the key whose text the editor holds
let saving = false;
let suggested = ""; // the beginning of a new key's name
let tellPlace = () => {}; // called with the key that is open after a save or a deletion

const follower = new Follower();

export const openedKey = () => key;
const isDirty = () => key !== null && !$("form").inert
  && (base.isReplaced || !isSameValue(typedValue(), base) || (key === "" && $("key").value !== suggested));

export const mayLeave = () => !isDirty()
  || confirm(`Drop the unsaved text of ${key === "" ? "the new key" : key}?`);

// --- drawing -----------------------------------------------------------------------------------

const fact = (name, ...values) => make("div", {}, make("dt", { textContent: name }), make("dd", {}, ...values));
const briefly = (duration) => duration.replace(/(?<=[a-z])0[ms]/g, ""); // 15m0s is 15m

function drawFacts() {
  $("facts").hidden = key === "";
  $("facts").replaceChildren(...(base.index ? [
    ...(base.index > base.created ? [fact("modified", base.index, timeOf(base.index))] : []),
    fact("created", base.created, timeOf(base.created)),
    fact("size", counted(base.size, "byte")),
    ...(base.ttl ? [fact("time to live", `${briefly(base.ttl)}, begins anew with each save`)] : []),
    ...(base.lock ? [fact("lock", base.lock)] : []),
    ...(base.session ? [fact("held by session", base.session)] : []),
  ] : [fact("deleted", "saving makes it again")]));
}

function drawButtons() {
  const dirty = isDirty();
  $("dirty").hidden = !dirty;
  $("reset").disabled = !dirty;
  $("save").disabled = saving || (key !== "" && base.index !== 0 && !dirty);
}

function drawNews(text = "") {
  const offered = theirs !== undefined;
  $("news").hidden = !offered && !text;
  $("news-choice").hidden = !offered;
  $("theirs-box").hidden = !theirs;
  $("theirs").textContent = theirs?.text ?? "";
  $("take").textContent = theirs === null ? "Drop this text" : "Take the new value";
  if (offered) {
    text = theirs ? "Somebody else changed this key. Your text is still here, unsaved."
      : `This key was deleted${base.ttl ? ", or its time was over" : ""}. Its text is still here.`;
  }
  $("news-text").textContent = text;
}

function draw() {
  const creating = key === "";
  $("form").inert = false;
  $("empty").hidden = key !== null;
  $("form").hidden = key === null;
  if (key === null) return;
  $("form-title").textContent = creating ? "New key" : key;
  $("key-field").hidden = !creating;
  $("key").disabled = !creating; // else the browser asks for it, unseen, and nothing is saved
  $("download").hidden = $("delete").hidden = base.index === 0;
  if (base.index) $("download").href = withStale(`${keyPath(key)}?raw`);
  $("past").hidden = creating;
  drawFacts();
  drawNews();
  drawPast();
  drawValue();
}

function show(name, entry) {
  [key, base, theirs] = [name, entry, undefined];
  putValue(entry, name === "" || name !== shown);
  shown = name;
  draw();
}

function drawPast() {
  if (!key || !$("past").open) return;
  loadPast(key, replaceValue);
}

// --- what comes from the node --------------------------------------------------------------------

// Takes in how the open key is now, and drops nothing that was typed.
function learn(entry) {
  if (saving || !key || $("form").inert) return;
  if ((entry?.index ?? 0) === base.index) {
    if (!entry || entry.ttl === base.ttl) return;
    base = { ...base, ttl: entry.ttl }; // a renewal moves no index
    drawFacts();
  } else if (entry && (!isDirty() || isSameValue(typedValue(), entry))) {
    show(key, entry);
    const time = new Date().toLocaleTimeString();
    drawNews(`Somebody else changed this key just now (${time}, index ${entry.index}). This is how it is.`);
  } else {
    theirs = entry;
    drawNews();
  }
}

function watch() {
  const name = key;
  if (!name || document.hidden || $("form").inert) follower.stop();
  else follower.start((options) => readKey(name, options), base.index, ({ entry }) => learn(entry));
}

export async function refreshKey() {
  const name = key;
  if (!name) return;
  const { entry } = await readKey(name);
  if (key === name) learn(entry); // else another one was opened meanwhile
}

export function closeKey() {
  key = null;
  watch();
  draw();
}

// A key that is gone is shown as it last was, as far as that is known.
async function showDeleted(name) {
  const { revisions } = await readPast(name, 2); // the newest one is the deletion
  const { content } = revisions.find((revision) => revision.content) ?? {};
  if (!content || key !== name) return key !== name;
  show(name, { ...BLANK, ...content });
  const how = revisions[0].by === "expire" ? "The time of this key was over" : "This key was deleted";
  drawNews(`${how} at index ${revisions[0].index}. This was its last value: save it to bring the key back for good.`);
  watch();
  return true;
}

export async function openKey(name) {
  follower.stop();
  $("form").inert = true; // what is typed now would be lost
  key = name;
  let entry;
  try {
    ({ entry } = await readKey(name));
    if (key !== name) return; // another one was opened meanwhile
    if (!entry) {
      if (await showDeleted(name)) return;
      throw new Error(`There is no key ${name}`);
    }
  } catch (error) {
    toast(error.message, true);
    if (key === name) closeKey();
    return;
  }
  show(name, entry);
  watch();
  const top = $("form").getBoundingClientRect().top;
  if (top > innerHeight / 2) $("form").scrollIntoView(); // on a small screen it is below the list
}

export function newKey(prefix) {
  follower.stop();
  show("", { ...BLANK });
  $("key").value = suggested = prefix;
  drawValue();
  $("key").focus();
}

// --- what goes to the node ------------------------------------------------------------------------

// Writes what was typed, if the key is still as it was when that `began`. Returns the entry as it is then, or null.
async function write(name, began, sent) {
  let now = BLANK;
  if (key !== "") {
    now = (await readKey(name)).entry ?? { ...BLANK, ttl: began.ttl }; // for its time to live: a renewal moves no index
    if (now.index !== began.index) return null;
  }
  const index = await writeKey(name, now, sent);
  if (!index) return null;
  const size = asBytes(sent).length;
  return { ...now, ...sent, index, created: now.created ?? index, size, lock: now.session ? now.lock : 0 };
}

async function save() {
  if (saving || $("form").inert) return; // while a key is being opened, the text is still that of the last one
  const [opened, began, sent] = [key, base, typedValue()];
  const creating = opened === "";
  const name = creating ? $("key").value : opened;
  if (base.lock && !base.session
    && !confirm(`${name} is not locked now. Saving sets its LockIndex, ${base.lock}, back to 0. Save?`)) return;
  saving = true;
  drawButtons();
  let written = null;
  let problem = "";
  try {
    written = await write(name, began, sent);
    if (!written) {
      problem = creating ? "This key exists already; nothing was saved."
        : "Somebody else changed this key meanwhile; nothing was saved.";
    }
  } catch (error) {
    problem = error.message;
  }
  saving = false;
  const isOpen = key === opened && base === began; // else something else is by now
  if (isOpen && written) {
    [key, shown, base, theirs] = [name, name, written, undefined]; // and what was typed since stays in the editor
    draw();
    watch();
    toast("Saved.");
    forgetUndo(name);
    tellPlace(key);
    return;
  }
  if (isOpen) toast(problem, true);
  else toast(problem ? `${name}: ${problem}` : `Saved ${name}.`, Boolean(problem));
  drawButtons();
  await refreshKey().catch(() => {}); // news that came during the save was left aside
}

async function remove() {
  const notes = [isDirty() ? "Your unsaved text is dropped." : "", base.session ? "A session holds its lock." : ""];
  if (!confirm([`Delete ${key}?`, ...notes].join(" ").trim())) return;
  const [name, entry, text] = [key, base, typedValue()];
  try {
    const deleted = await deleteKey(name, entry);
    const showAgain = () => { if (!isDirty()) location.hash = placeOf(name); };
    if (deleted) offerUndo(`Deleted ${name}.`, name, [{ ...entry, name }], showAgain);
    else toast(`Somebody else changed ${name} meanwhile; it was not deleted.`, true);
    if (key !== name) return; // another one was opened meanwhile
    if (!deleted) await refreshKey();
    else if (isSameValue(typedValue(), text)) {
      closeKey();
      tellPlace(null);
    } else learn(null); // what was typed since stays
  } catch (error) {
    toast(error.message, true);
  }
}

// --- buttons --------------------------------------------------------------------------------------

function takeTheirs() {
  if (theirs) {
    show(key, theirs);
    return;
  }
  closeKey();
  tellPlace(null);
}

function keepMine() {
  base = { ...(theirs ?? { ...BLANK, ttl: base.ttl }), isReplaced: true }; // there is something to save, whatever the text
  theirs = undefined;
  draw();
  $("value").focus();
}

// A link carries no token: with one the value is fetched here, and saved from memory.
async function download(event) {
  if (!secret()) return;
  event.preventDefault();
  const name = key;
  try {
    const answer = await ask("GET", $("download").href);
    if (!answer.ok) throw new Error(`There is no key ${name} any more.`);
    saveFile(await answer.blob(), name.split("/").pop());
  } catch (error) {
    toast(error.message, true);
  }
}

export function startEditor(whenPlaced) {
  tellPlace = whenPlaced;
  startValue({ openedKey, isDirty, drawButtons });
  $("form").addEventListener("submit", (event) => { event.preventDefault(); save(); });
  $("form").addEventListener("input", drawValue);
  $("delete").addEventListener("click", remove);
  $("download").addEventListener("click", download);
  $("take").addEventListener("click", takeTheirs);
  $("keep").addEventListener("click", keepMine);
  $("reset").addEventListener("click", () => (key === "" ? newKey(suggested) : openKey(key)));
  $("past").addEventListener("toggle", drawPast);
  document.addEventListener("visibilitychange", watch);
  window.addEventListener("beforeunload", (event) => { if (isDirty()) event.preventDefault(); });
}
