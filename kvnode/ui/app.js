// Entry point of the web UI: routing, keyboard shortcuts and polling. The URL fragment selects the view, and
// all navigation goes through `route`.

import { startAccess } from "./token.js";
import { closeKey, mayLeave, newKey, openKey, openedKey, refreshKey, startEditor } from "./editor.js";
import { startFolder } from "./folder.js";
import { watchKeys, isFound, listedPrefix, loadKeys, markKey, keyHashOf, revealKey, startKeys } from "./keys.js";
import { loadMembers } from "./members.js";
import { apiRequest, hashOf, startStale } from "./api.js";
import { loadCatalog, startCatalog } from "./catalog.js";
import { $, toast } from "./dom.js";
import { startSearch } from "./search.js";
import { loadSessions } from "./sessions.js";
import { drawTimes } from "./timestamps.js";
import { startUndo } from "./undo.js";

const POLL_INTERVAL_MS = 5000;
const DENIED_SKIPS = 12; // polls to skip after a 403, because the node logs every denied request

let place = null; // the URL fragment of the current view
let level = ""; // the prefix of the listed folder
let skips = new WeakMap(); // the number of polls still to skip, per load function
let load = null; // loads the locks or services view; null in the keys view

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch { // a malformed, hand-typed URL
    return text;
  }
}

// `#/a/` is the folder a/, `#/a/b` the key a/b, `#/a/?key` the key a/, and `#/a/?new` a new key in a/.
function parseKey(hash) {
  const [, encoded, kind] = /^#?\/?(.*?)(\?key|\?new)?$/.exec(hash);
  const path = decoded(encoded);
  return { path, making: kind === "?new", isKey: kind === "?key" || !(path === "" || path.endsWith("/")) };
}

function showView(name) {
  for (const section of document.querySelectorAll("main [data-view]")) section.hidden = section.dataset.view !== name;
  for (const link of document.querySelectorAll(".views a")) {
    if (link.dataset.view === name) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
}

async function showKeys(hash) {
  const { path, making, isKey } = parseKey(hash);
  if (!isFound(path)) level = path.slice(0, path.lastIndexOf("/") + 1); // opening a search result keeps the results listed
  const listed = loadKeys(level);
  if (making) newKey(level);
  else if (isKey) await openKey(path);
  else closeKey();
  markKey(openedKey());
  await listed;
  revealKey();
}

async function route() {
  if (location.hash === place) return;
  if (!mayLeave()) {
    history.replaceState(null, "", place);
    return;
  }
  place = location.hash;
  const [, kind, name] = /^#(locks|services|nodes)(?:\/(.*))?$/.exec(place) ?? [];
  showView(kind === "nodes" ? "services" : kind ?? "keys");
  load = null;
  if (kind === "locks") load = loadSessions;
  else if (kind) load = () => loadCatalog(kind, decoded(name ?? ""));
  if (!load) {
    await showKeys(place);
    return;
  }
  closeKey();
  watchKeys();
  await load();
}

// Updates the URL and the key list after a save or a delete, without reloading the editor.
function placed(key) {
  history.replaceState(null, "", key === null ? hashOf(level) : keyHashOf(key));
  place = location.hash;
  if (key !== null && !isFound(key)) level = key.slice(0, key.lastIndexOf("/") + 1);
  markKey(key);
  loadKeys(level);
}

const create = () => { location.hash = hashOf(level) + "?new"; };
const refresh = () => Promise.all([loadMembers(), ...(load ? [load()] : [loadKeys(), refreshKey()])])
  .catch((error) => toast(error.message, true));

function showFolder(prefix) {
  location.hash = hashOf(prefix);
  refresh();
}

// Moves the focus through a list with the arrow keys, starting from the filter field.
function moveInList(event, step) {
  const links = [...(event.target.id === "filter" ? $("keys") : event.target.closest(".keys"))?.querySelectorAll("a") ?? []];
  const next = links[links.indexOf(event.target) + step];
  if (!next) return;
  event.preventDefault();
  next.focus();
}

function onKey(event) {
  if ((event.ctrlKey || event.metaKey) && event.key === "s" && !$("form").hidden) {
    event.preventDefault();
    if (!$("save").disabled) $("form").requestSubmit($("save"));
    return;
  }
  if (event.key === "ArrowDown" || event.key === "ArrowUp") moveInList(event, event.key === "ArrowDown" ? 1 : -1);
  if (event.target.closest("input, code-editor, dialog") || event.ctrlKey || event.metaKey || event.altKey) return;
  const action = { n: create, r: refresh, e: () => $("value").focus(), "/": () => $("filter").focus() }[event.key];
  if (action) {
    event.preventDefault();
    action();
  }
}

async function poll(read) {
  const rest = skips.get(read) ?? 0;
  if (rest) skips.set(read, rest - 1);
  else if ((await read())?.status === 403) skips.set(read, DENIED_SKIPS);
}

function reloadView() {
  skips = new WeakMap();
  loadMembers();
  if (mayLeave()) {
    place = null;
    route();
  }
}

// Reloads the view when a leader is back. The user did not request this, so it must not prompt about unsaved
// changes.
function showMissing() {
  if (openedKey() !== null) loadKeys();
  else {
    place = null;
    route();
  }
}

$("refresh").addEventListener("click", refresh);
$("create").addEventListener("click", create);
window.addEventListener("hashchange", route);
window.addEventListener("keydown", onKey);

$("first-command").textContent = `curl -X PUT -d hello ${new URL("../kv/greeting", location)}`;
startAccess(apiRequest, reloadView);
startStale(reloadView, showMissing);
startKeys();
startCatalog();
startSearch();
startUndo();
startFolder(listedPrefix, showFolder);
startEditor(placed);
loadMembers();
route();

let polling = false; // prevents overlapping polls when the node is slow
setInterval(async () => {
  if (document.hidden || polling) return;
  polling = true;
  await Promise.allSettled([loadMembers, load].filter(Boolean).map(poll));
  await drawTimes();
  polling = false;
}, POLL_INTERVAL_MS);
