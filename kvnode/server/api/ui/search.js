// Finding keys: the folder filter, the search in subfolders and values, and the list of deleted keys.

import { DeletedKeys } from "./deleted.js";
import { keepCurrent } from "./freshness.js";
import { linkOf, listedIndex, listedNames, listedPrefix, listFound } from "./keys.js";
import { apiRequest, hashOf, readPage, routePath } from "./api.js";
import { $, counted, make, toast } from "./dom.js";
import { readIndexes } from "./previews.js";
import { MASK, readMarks } from "./sensitive.js";

const PAGE_NAMES = 10_000; // per request
const PAGE_MATCHES = 500;
const FOUND_MAX = 5000; // a search stops after this many matches
const CONTEXT_CHARACTERS = 12; // before a match, so that it stays visible in a narrow column

let running = null; // aborts the current search
let isComplete = true; // whether the list holds the final results for the typed text
let deleted = null; // the `DeletedKeys`, while they are listed
let dropReplaced = null; // while values are searched: removes the excerpts of values that have been replaced since

// Ends the current search, and returns the signal of a new one. Check it after every await.
function begin() {
  running?.abort();
  dropReplaced = null;
  running = new AbortController();
  return running.signal;
}

const stateOf = (after, hits) => (after === null ? "." : hits.length < FOUND_MAX ? "; searching…" : "; stopped at the result limit.");

async function searchNames(level, wanted, hits, signal) {
  for (let [after, read] = ["", 0]; after !== null && hits.length < FOUND_MAX;) {
    const page = await readPage(level, { after, limit: PAGE_NAMES, names: true });
    if (signal.aborted) return;
    hits.push(...page.found.filter((name) => name.slice(level.length).toLowerCase().includes(wanted.toLowerCase())));
    read += page.found.length;
    after = page.next;
    listFound({ names: hits, note: `${hits.length.toLocaleString()} of ${read.toLocaleString()} keys match${stateOf(after, hits)}` });
  }
}

function excerptOf({ Number: number, Before, Match, After }) {
  const before = [...Before.trimStart()];
  const start = (before.length > CONTEXT_CHARACTERS ? "…" : "") + before.slice(-CONTEXT_CHARACTERS).join("");
  return [make("span", { className: "preview match" }, ...$("values").checked ? [start, make("mark", {}, Match), After] : []), make("span", { className: "size" }, `line ${number}`)];
}

async function searchValues(level, wanted, hits, signal) {
  const pattern = encodeURIComponent(wanted.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&"));
  const path = `${routePath("search", level)}?pattern=${pattern}&ignore_case&only=values&limit=${PAGE_MATCHES}`;
  const lines = new Map(); // the first matching line of each hit, with the `index` of its value
  let [results, checkedAt] = [null, listedIndex()];
  // Only a replaced value can be erased. Comparing indexes costs much less than searching again.
  dropReplaced = async () => {
    const [now, keys, wasComplete] = [listedIndex(), [...lines.keys()], isComplete];
    if (now === checkedAt || !results) return;
    let indexes;
    try {
      indexes = await readIndexes(keys);
    } catch (error) {
      if (error.status !== 403) throw error;
      if (!signal.aborted) await search(); // `http_block_endpoints` can disable previews and allow this search
      return;
    }
    for (const key of keys) if (indexes.get(key) !== lines.get(key)?.index) lines.delete(key);
    if (wasComplete) checkedAt = now;
    if (!signal.aborted) listFound(results);
  };
  for (let [after, missed] = ["", 0]; after !== null && hits.length < FOUND_MAX;) {
    const response = await apiRequest("GET", path + (after && `&after=${after}`), { signal });
    if (!response.ok) throw new Error("/search/ was not found. A proxy may block it.");
    for (const { Key, ModifyIndex: index, Lines: [line] } of await response.json()) {
      if (line) {
        hits.push(Key);
        lines.set(Key, { ...line, index });
      } else missed += 1;
    }
    const isSensitive = await readMarks();
    if (signal.aborted) return;
    after = response.headers.get("X-Kvnode-Next-After");
    listFound(results = {
      names: hits,
      detailsOf: (name) => (lines.has(name) && !isSensitive(name) ? excerptOf(lines.get(name))
        : [make("span", { className: "preview" }, lines.has(name) ? MASK : "(changed since the search)")]),
      note: `Found in ${counted(hits.length, "value")}${stateOf(after, hits)}${missed ? ` Too large to search for this text: ${counted(missed, "value")}.` : ""}`,
    });
  }
}

async function search() {
  isComplete = deleted !== null;
  if (deleted) {
    deleted.draw();
    return;
  }
  const [signal, wanted, hits] = [begin(), $("filter").value, []];
  const find = $("in-values").checked ? searchValues : $("deep").checked && searchNames;
  try {
    if (find && wanted) await find(listedPrefix(), wanted, hits, signal);
    else listFound(null);
    if (!signal.aborted && wanted === $("filter").value) isComplete = true;
  } catch (error) {
    if (signal.aborted) return;
    dropReplaced = null;
    listFound({ names: hits, note: `Search failed: ${error.message}` });
  }
}

// --- deleted keys ----------------------------------------------------------------------------------------

function setDeleted(state) {
  deleted = state;
  $("deleted").ariaPressed = String(Boolean(state));
  $("keys-view").classList.toggle("deleted", Boolean(state));
}

function listDeleted() {
  const isReload = deleted !== null;
  setDeleted(new DeletedKeys(listedPrefix(), begin(), () => deleted && toggleDeleted()));
  return deleted.load(isReload);
}

function toggleDeleted() {
  const leave = deleted !== null;
  $("search").reset();
  if (leave) listFound(null);
  else listDeleted();
}

// --- input -------------------------------------------------------------------------------------------------

let timer;
function onType() {
  isComplete = false;
  clearTimeout(timer);
  if ($("deep").checked || $("in-values").checked) timer = setTimeout(search, 200);
  else search();
}

// Enter opens the exact match or the only match. Otherwise, input that contains a slash is a relative path.
async function openMatch() {
  const [typed, prefix] = [$("filter").value, listedPrefix()];
  if (!isComplete) {
    clearTimeout(timer);
    await search();
    if (!isComplete || typed !== $("filter").value || prefix !== listedPrefix()) return;
  }
  const matches = listedNames();
  const exact = matches.find((name) => name === prefix + typed);
  if (exact || matches.length === 1) location.hash = linkOf(exact ?? matches[0]);
  else if (typed.includes("/") && !$("in-values").checked) location.hash = hashOf(prefix + typed);
  else toast(!matches.length ? "No matching keys." : `${matches.length.toLocaleString()} names match. Refine the filter or select one.`);
}

export function startSearch() {
  $("filter").addEventListener("input", onType);
  for (const id of ["deep", "in-values"]) $(id).addEventListener("change", search);
  $("search").addEventListener("submit", (event) => { event.preventDefault(); openMatch(); });
  $("search").addEventListener("reset", () => { // also fires when another folder is opened
    clearTimeout(timer);
    begin();
    setDeleted(null);
  });
  $("deleted").addEventListener("click", toggleDeleted);
  keepCurrent({
    load: () => listedPrefix() !== null && (deleted ? listDeleted() : search()),
    poll: () => dropReplaced?.(),
    forget(isNewUser) {
      begin();
      if (isNewUser) $("search").reset();
    },
  });
}
