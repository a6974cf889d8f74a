// Finding keys: the folder filter, the search in subfolders, and the list of recently deleted keys.

import { readDeleted } from "./deleted.js";
import { linkOf, listedNames, listedPrefix, listFound } from "./keys.js";
import { hashOf, readPage } from "./api.js";
import { $, toast } from "./dom.js";

const PAGE_NAMES = 10_000; // per request
const FOUND_MAX = 5000; // a search stops after this many matches

let running = null; // identifies the current search; starting another one cancels it

// Starts a search. Returns a function that reports whether it is still current; call it after every await.
function begin() {
  const [mine, level] = [running = {}, listedPrefix()];
  $("deleted").ariaPressed = "false";
  return () => running === mine && listedPrefix() === level;
}

async function search() {
  const isWanted = begin();
  const [level, wanted, hits] = [listedPrefix(), $("filter").value.toLowerCase(), []];
  if (!$("deep").checked || !wanted) {
    listFound(null);
    return;
  }
  let [after, read] = ["", 0];
  try {
    while (after !== null && hits.length < FOUND_MAX) {
      const page = await readPage(level, { after, limit: PAGE_NAMES, names: true });
      if (!isWanted()) return;
      hits.push(...page.found.filter((name) => name.slice(level.length).toLowerCase().includes(wanted)));
      read += page.found.length;
      after = page.next;
      listFound({
        names: hits,
        note: `${hits.length.toLocaleString()} of ${read.toLocaleString()} keys match`
          + (after === null ? "." : hits.length < FOUND_MAX ? "; searching…" : "; stopped at the result limit."),
      });
    }
  } catch (error) {
    if (isWanted()) listFound({ names: hits, note: `Search failed: ${error.message}` });
  }
}

async function showDeleted() {
  const leave = $("deleted").ariaPressed === "true";
  $("search").reset();
  const isWanted = begin();
  listFound(null);
  if (leave) return;
  try {
    const deleted = await readDeleted(listedPrefix());
    if (!isWanted()) return;
    $("deleted").ariaPressed = "true";
    listFound({
      names: deleted,
      note: deleted.length ? "Recently deleted keys. Open one to restore it." : "No keys were deleted here recently.",
    });
  } catch (error) {
    toast(error.message, true);
  }
}

let timer;
function onType() {
  clearTimeout(timer);
  if ($("deep").checked) timer = setTimeout(search, 200);
  else search();
}

// Enter opens the exact match or the only match. Otherwise, input that contains a slash is a relative path.
function openMatch() {
  const [typed, prefix, matches] = [$("filter").value, listedPrefix(), listedNames()];
  const exact = matches.find((name) => name === prefix + typed);
  if (exact || matches.length === 1) location.hash = linkOf(exact ?? matches[0]);
  else if (typed.includes("/")) location.hash = hashOf(prefix + typed);
  else toast(!matches.length ? "No matching keys." : `${matches.length.toLocaleString()} names match. Refine the filter or select one.`);
}

export function startSearch() {
  $("filter").addEventListener("input", onType);
  $("deep").addEventListener("change", search);
  $("search").addEventListener("submit", (event) => { event.preventDefault(); openMatch(); });
  $("search").addEventListener("reset", begin); // fires when another folder is opened
  $("deleted").addEventListener("click", showDeleted);
}
