// The left-hand list, which shows the keys and subfolders of one folder, or search results.

import { loadRecent } from "./changes.js";
import { allowed } from "./permissions.js";
import { loadPreviews, previewOf, refreshPreviews, startPreviews } from "./previews.js";
import { Watcher } from "./watch.js";
import { apiRequest, hashOf, keyHashOf, keyPath } from "./api.js";
import { $, make, redraw, toast } from "./dom.js";

const PAGE_KEYS = 500; // names rendered initially and per "Show more"
const NAMES_MAX = 20_000; // names fetched per folder
const LONG_LIST_DELAY_MS = 10_000;

const watcher = new Watcher();
let prefix = null; // the listed folder: empty, or ending with a slash
let index = 0; // the index of the response that `names` came from; 0 before the first response
let names = []; // the keys and subfolders of the folder
let isTruncated = false; // whether `names` was truncated at NAMES_MAX
let found = null; // search results (`names`, a `note` and optionally `detailsOf`) that replace the list; see `search.js`
let shown = PAGE_KEYS;
let current = null; // the open key
let resets = 0; // a response that was requested before the latest reset is dropped
let access = {}; // the token's permissions for the folder; see `loadKeys`

const isFolder = (name) => name.endsWith("/") && name !== prefix && found === null;
export const linkOf = (name) => (isFolder(name) ? hashOf(name) : keyHashOf(name));

export const listedPrefix = () => prefix;
export const listedIndex = () => index;
export const isFound = (key) => Boolean(found?.names.includes(key));

export function listedNames() {
  if (found) return found.names;
  const wanted = $("filter").value.toLowerCase();
  return names.filter((name) => name.slice(prefix.length).toLowerCase().includes(wanted));
}

function drawCrumbs() {
  const crumbs = [make("a", { href: "#/" }, "all")];
  let path = "";
  for (const part of prefix.split("/").slice(0, -1)) {
    path += part + "/";
    crumbs.push("/", make("a", { href: hashOf(path) }, part));
  }
  redraw($("crumbs"), ...crumbs);
  $("create").hidden = !access.writesAny;
  $("deleted").textContent = access.writesAny ? "Restore…" : "Deleted keys";
  $("folder-copy").hidden = prefix === "" || !access.readsAll || !access.writesSomewhere;
  $("folder-move").hidden = $("folder-delete").hidden = prefix === "" || !access.writesAll;
}

function note(count) {
  if (found) return found.note;
  if (isTruncated) return `Showing the first ${names.length.toLocaleString()} names. To search all keys, select “in subfolders”.`;
  if (count) return access.readsAll ? "" : "Your token may not read every key here, so some may be hidden.";
  if (names.length) return "No matching keys.";
  if (!index) return "The keys have not been loaded yet.";
  return !access.readsAll ? "No keys are visible. ACLs may hide keys from your token." : "No keys here yet.";
}

function itemOf(name) {
  const hasPreview = !found?.detailsOf && !isFolder(name);
  return make("li", { key: name }, make("a", {
    href: linkOf(name), className: isFolder(name) ? "folder" : "", "data-key": hasPreview ? name : null, "aria-current": name === current || null,
  }, make("span", { className: "name" }, name.slice(prefix.length) || "(the prefix itself)"), hasPreview ? previewOf(name) : found?.detailsOf?.(name)));
}

function draw() {
  const matches = listedNames();
  const visible = matches.slice(0, shown);
  redraw($("keys"), visible.map(itemOf));
  $("more").hidden = matches.length <= visible.length;
  $("more").textContent = `Show more (${(matches.length - visible.length).toLocaleString()} hidden)`;
  $("folder").hidden = !index;
  $("folder-tools").hidden = found !== null; // they act on the whole folder, not on the listed keys
  $("keys-note").textContent = note(matches.length);
  $("first").hidden = !index || prefix !== "" || names.length > 0 || !access.readsAll;
  $("choose").hidden = !$("first").hidden;
  loadPreviews();
}

export function markKey(key) {
  current = key;
  if (prefix !== null) draw();
}

// Scrolls the list, but not the page, so that the open key is visible.
export function revealKey() {
  const at = listedNames().indexOf(current);
  if (at >= shown) {
    shown = Math.ceil((at + 1) / PAGE_KEYS) * PAGE_KEYS;
    draw();
  }
  const list = $("keys");
  const link = list.querySelector("[aria-current]")?.getBoundingClientRect();
  const { top, bottom, height } = list.getBoundingClientRect();
  if (link && (link.top < top || link.bottom > bottom)) list.scrollTop += link.top - top - height / 2;
}

// Shows search results instead of the folder's contents. Passing null shows the folder again.
export function listFound(others) {
  if (others?.names !== found?.names) shown = PAGE_KEYS; // a running search appends to the same array
  found = others;
  draw();
}

// The wait is short because a browser shares six connections per host among all its tabs.
async function readNames(level, { after, signal } = {}) {
  const wait = after ? `&wait=10s&index=${after}` : "";
  const response = await apiRequest("GET", `${keyPath(level)}?keys&separator=%2F&limit=${NAMES_MAX}${wait}`, { signal });
  return {
    index: Number(response.headers.get("X-Consul-Index")),
    listed: response.status === 404 ? [] : await response.json(),
    more: response.headers.has("X-Kvnode-Next-After"),
  };
}

// Empties the list, and ends all reads for it. Only this function changes `prefix`, so the rows always belong to it.
function resetList(level) {
  watcher.stop();
  resets += 1;
  [prefix, index, names, isTruncated, found] = [level, 0, [], false, null];
  refreshPreviews(true);
  if (prefix === null) return;
  drawCrumbs();
  draw();
}

export function forgetKeys() {
  access = {};
  resetList(prefix);
}

export async function loadKeys(level = prefix) {
  if (level !== prefix) {
    shown = PAGE_KEYS;
    $("search").reset();
    $("recent").hidden = true;
    resetList(level);
  }
  const mine = resets;
  try {
    const [response, [readsAll, writesAll, writesAny, writesSomewhere]] = await Promise.all([
      readNames(level), allowed(`key:read:all:${level}`, `key:write:all:${level}`, `key:write:any:${level}`, "key:write:any:"),
    ]);
    if (mine !== resets) return;
    access = { readsAll, writesAll, writesAny, writesSomewhere };
    refreshPreviews();
    ({ index, listed: names, more: isTruncated } = response);
  } catch (error) {
    if (mine !== resets) return;
    toast(error.message, true);
  }
  drawCrumbs();
  draw();
  watchKeys();
  loadRecent(prefix);
}

// Keeps the list up to date as other clients create and delete keys. A long list is refreshed less often.
export function watchKeys() {
  const level = prefix;
  if (document.hidden || !index || !$("keys").checkVisibility()) {
    watcher.stop();
    return;
  }
  watcher.start((options) => readNames(level, options), index, ({ index: latest, listed, more }) => {
    if (latest !== index) refreshPreviews();
    index = latest;
    if (more !== isTruncated || JSON.stringify(listed) !== JSON.stringify(names)) {
      [names, isTruncated] = [listed, more];
      if (!found) draw();
    }
    return names.length > PAGE_KEYS ? LONG_LIST_DELAY_MS : undefined;
  });
}

export function startKeys() {
  startPreviews(draw);
  $("more").addEventListener("click", () => { shown += PAGE_KEYS; draw(); });
  document.addEventListener("visibilitychange", watchKeys);
}
