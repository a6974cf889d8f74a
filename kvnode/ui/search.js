// Looking for names: the filter of one level, the search below it, and what was deleted there lately.

import { readDeleted } from "./deleted.js";
import { linkOf, listedNames, listedPrefix, listFound } from "./keys.js";
import { hashOf, readPage } from "./api.js";
import { $, toast } from "./dom.js";

const PAGE_NAMES = 10_000; // in one request
const FOUND_MAX = 5000; // a search ends there

let running = null; // what this search is for: another one ends it

// Begins another search. Returns whether it is still the one that is wanted, to be asked after each wait.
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
          + (after === null ? "." : hits.length < FOUND_MAX ? "; searching…" : "; the search ended there."),
      });
    }
  } catch (error) {
    if (isWanted()) listFound({ names: hits, note: `The search has failed: ${error.message}` });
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
      note: deleted.length ? "These were deleted lately. Open one to bring it back." : "Nothing was deleted here lately.",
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

// Enter opens the key of this very name, or the only match; a text with a slash is a way further down.
function openMatch() {
  const [typed, prefix, matches] = [$("filter").value, listedPrefix(), listedNames()];
  const exact = matches.find((name) => name === prefix + typed);
  if (exact || matches.length === 1) location.hash = linkOf(exact ?? matches[0]);
  else if (typed.includes("/")) location.hash = hashOf(prefix + typed);
  else toast(!matches.length ? "Nothing here matches." : `${matches.length.toLocaleString()} names match: type more, or choose one.`);
}

export function startSearch() {
  $("filter").addEventListener("input", onType);
  $("deep").addEventListener("change", search);
  $("search").addEventListener("submit", (event) => { event.preventDefault(); openMatch(); });
  $("search").addEventListener("reset", begin); // another level is listed
  $("deleted").addEventListener("click", showDeleted);
}
