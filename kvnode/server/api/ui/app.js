// Entry point of the web UI: routing, keyboard shortcuts and polling. The URL fragment selects the view, and
// all navigation goes through `route`.

import { handOverAcl, startAclEditor } from "./acl-editor.js";
import { aclsView } from "./acls.js";
import { hashOf, keyHashOf, startStale } from "./api.js";
import { nodesView, servicesView } from "./catalog.js";
import { changesView, loadRecent } from "./changes.js";
import { clusterView } from "./cluster.js";
import { startDiff } from "./diff.js";
import { $ } from "./dom.js";
import { closeKey, forgetKey, handOver, mayLeave, newKey, openKey, openedKey, renewKey, startEditor } from "./editor.js";
import { startFolder } from "./folder.js";
import { keepCurrent, renew } from "./freshness.js";
import { forgetKeys, watchKeys, isFound, listedPrefix, loadKeys, markKey, revealKey, startKeys } from "./keys.js";
import { loadOverview } from "./overview.js";
import { clearPage, drawPage, drawProblem, shownPage, startPage } from "./page.js";
import { may } from "./permissions.js";
import { startSearch } from "./search.js";
import { locksView } from "./sessions.js";
import { isSigningIn, loadAccess, ownFolder, resumeSignIn, startSignIn } from "./sign-in.js";
import { drawTimes } from "./timestamps.js";
import { startUndo } from "./undo.js";
import { usageView } from "./usage.js";

const PAGES = { // see `page.js`
  changes: changesView, services: servicesView, nodes: nodesView, locks: locksView, cluster: clusterView, usage: usageView, acls: aclsView,
};

let place = null; // the URL fragment of the current view
let view = ""; // "overview", "keys" or a key of PAGES
let readPage = null; // returns the current page; null in the overview and the keys view
let level = ""; // the prefix of the listed folder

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

// Shows the section of the current view, and returns the view's name in the navigation.
function showView() {
  for (const name of ["overview", "keys"]) $(`${name}-view`).hidden = name !== view;
  $("changes-filters").hidden = view !== "changes";
  $("page").hidden = !PAGES[view];
  for (const link of document.querySelectorAll(".views a")) link.ariaCurrent = link.dataset.view === view ? "page" : null;
  return document.querySelector(".views [aria-current]").textContent.trim();
}

async function showKeys(hash) {
  const { path, making, isKey } = parseKey(hash);
  if (!isFound(path)) level = path.slice(0, path.lastIndexOf("/") + 1); // opening a search result keeps the results listed
  $("up").href = hashOf(level);
  const listed = loadKeys(level);
  if (making) newKey(level);
  else if (isKey) await openKey(path);
  else closeKey();
  markKey(openedKey());
  await listed;
  revealKey();
}

let loads = 0; // a load supersedes all earlier loads and polls

async function showPage(read, mine = loads) {
  try {
    const page = await read?.();
    if (page && mine === loads) drawPage(page);
  } catch (error) {
    if (mine !== loads) return;
    if (error.status !== 403 && $("page-body").firstChild) throw error;
    drawProblem(error.message);
  }
}

const loadPage = keepCurrent({
  load: () => showPage(readPage, ++loads),
  poll: (hasFailed) => showPage(readPage && shownPage().isCostly && !hasFailed ? shownPage().update : readPage),
  forget() {
    closeViewDialogs();
    clearPage($("page-title").textContent);
  },
});

const loadKeysView = keepCurrent({
  async load() {
    if (view !== "keys" || place !== location.hash) return;
    await (openedKey() === null ? showKeys(place) : Promise.all([loadKeys(level), renewKey()]));
  },
  forget() {
    forgetKey();
    forgetKeys();
  },
});

const focusMain = () => document.querySelector("main > :not([hidden]) h1").focus({ preventScroll: true });

// The overview would consist mostly of permission notices for a token that may not read the cluster's state.
const homeHash = () => (may.readAnyKey && !(may.readCluster || may.readMetrics) ? "#/" : "#overview");

// Closes the dialogs that belong to the current view. Those with unsaved edits or a new secret stay open.
function closeViewDialogs() {
  for (const id of ["diff-box", "review-box", "folder-box"]) $(id).close();
}

// Closes a dialog as Escape does, which lets it protect unsaved edits.
function cancel(dialog) {
  if (dialog.dispatchEvent(new Event("cancel", { cancelable: true }))) dialog.close();
}

async function route() {
  if (location.hash === place || isSigningIn()) return;
  if (!mayLeave()) {
    history.replaceState(null, "", place);
    return;
  }
  if (place !== null) closeViewDialogs(); // null means that the same view is reloaded
  // A new team's folder has no keys yet, so no list would lead to it.
  if (!location.hash && ownFolder()) history.replaceState(null, "", hashOf(ownFolder()));
  place = location.hash;
  const [, kind, encoded = "", query] = /^#(overview|changes|services|nodes|locks|cluster|usage|acls)(?:\/([^?]*))?(\?.*)?$/.exec(place || homeHash()) ?? [];
  const name = decoded(encoded);
  view = kind ?? "keys";
  readPage = PAGES[view] ? () => PAGES[kind](name, new URLSearchParams(query)) : null;
  const label = showView();
  document.title = [kind ? name : parseKey(place).path, label, "kvnode"].filter(Boolean).join(" · ");
  if (view === "keys") {
    loadPage(); // an earlier page is no longer out of date
    await showKeys(place);
    return;
  }
  closeKey();
  watchKeys();
  if (readPage) clearPage(label);
  else loadOverview();
  scrollTo(0, 0);
  if (!document.activeElement.closest(".side, #changes-filters:not([hidden])")) focusMain(); // the link that had the focus is gone
  await loadPage();
}

// Updates the URL and all data after a save or a delete.
function placed(key) {
  const isNew = key !== null && parseKey(place).making;
  history.replaceState(null, "", key === null ? hashOf(level) : keyHashOf(key));
  place = location.hash;
  if (isNew) level = key.slice(0, key.lastIndexOf("/") + 1);
  $("up").href = hashOf(level);
  markKey(key);
  renew();
}

const create = () => { if ($("create").checkVisibility()) location.hash = hashOf(level) + "?new"; };

// Earlier values may have been erased, so Ctrl+Z must not bring them back.
function refresh() {
  $("value").clearUndo();
  renew();
}

// Moves the focus through the key list or a table with the arrow keys, starting from its filter field.
function moveInList(event, step) {
  const links = [...view === "keys" ? $("keys").querySelectorAll("a") : $("page-body").querySelectorAll("td.name a")];
  const at = links.indexOf(event.target);
  const next = (at >= 0 || event.target.type === "search") && links[at + step];
  if (!next) return;
  event.preventDefault();
  next.focus();
}

function onKey(event) {
  if (isSigningIn() || document.querySelector("dialog[open]")) return;
  if ((event.ctrlKey || event.metaKey) && event.key === "s" && !$("form").hidden) {
    event.preventDefault();
    if (!$("save").disabled) $("form").requestSubmit($("save"));
    return;
  }
  if (event.key === "ArrowDown" || event.key === "ArrowUp") moveInList(event, event.key === "ArrowDown" ? 1 : -1);
  if (event.target.closest("input, code-editor") || event.ctrlKey || event.metaKey || event.altKey) return;
  const action = { n: create, r: refresh, e: () => $("value").focus(), "/": () => $(view === "keys" ? "filter" : "page-filter").focus() }[event.key];
  if (action) {
    event.preventDefault();
    action();
  }
}

// Shows the view for a new token. Without a URL fragment, the token's rights select the view.
function reloadView() {
  if (isSigningIn()) return;
  if (!location.hash) place = null;
  if (location.hash === place) renew();
  else {
    route();
    loadOverview();
  }
}

$("loading").remove();
$("console").hidden = false;
$("refresh").addEventListener("click", refresh);
$("create").addEventListener("click", create);
$("skip").addEventListener("click", focusMain);
for (const close of document.querySelectorAll("[data-close]")) close.addEventListener("click", () => cancel(close.closest("dialog")));
window.addEventListener("hashchange", route);
window.addEventListener("keydown", onKey);

$("first-command").textContent = `curl -X PUT -d hello ${new URL("../kv/greeting", location)}`;
window.addEventListener("kvnode-changed", renew);
startSignIn(reloadView, mayLeave, async (token) => await handOver(token) && handOverAcl(token));
startStale(renew, () => { loadKeysView(); loadPage(); });
startPage();
startAclEditor();
startKeys();
startSearch();
startUndo();
startDiff();
startFolder(listedPrefix);
startEditor(placed);

await resumeSignIn();
await loadAccess();
reloadView();
keepCurrent({ poll: () => loadRecent(listedPrefix()) });
keepCurrent({ poll: drawTimes });
