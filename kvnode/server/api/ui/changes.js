// @ts-check
// Recent writes: the page that lists them, and the short list next to the keys of a folder.

import { ADMIN_HASH, adminChangesView } from "./admin-changes.js";
import { hashOf, keyHashOf } from "./api.js";
import { $, button, counted, element, make, redraw, toast } from "./dom.js";
import { keepCurrent } from "./freshness.js";
import { accessorOf } from "./history.js";
import { drawPage, filtered, filterText, link, shownPage, table } from "./page.js";
import { ago, dateOf } from "./timestamps.js";
import {
  actionOf,
  changesHash,
  effectsOf,
  FILTERED,
  folderOf,
  originOf,
  readWithAuthors,
  subjectOf,
  writeItem,
} from "./write-rows.js";
import { describeReach, failureOf } from "./writes.js";

/** @import { Write } from "./writes.js" */
/** @typedef {Record<"until" | "author" | "kind" | "fold", string>} Filters */

const PAGE_WRITES = 100;
const SHOWN_WRITES_MAX = 500;
const FOLDER_WRITES = 8;
const FOLDED_INDEXES = 2000;
const ROUTINE_CAUSES = ["acquire", "release", "expire", "session-end"];

/**
 * Whether a write is probably an application's: part of a series, a lock or an expiry.
 * @param {Write} write
 */
function isRoutine({ AuthorName, By, Folded, Names }) {
  if (By.some((cause) => ROUTINE_CAUSES.includes(cause))) return true;
  return !AuthorName && (Boolean(Folded) || Names.every((name) => name.endsWith("/.lock")));
}

/** @param {Write} write */
function keysCell(write) {
  const { Keys, Names, Prefix, Folded } = write;
  const shared = Folded?.Prefix ?? Prefix;
  const className = Folded ? "series" : "";
  if (Keys === 1 && shared === Prefix) return link(keyHashOf(Names[0]), Names[0], className);
  const folder = folderOf(shared);
  const subject = link(hashOf(folder), subjectOf(write), className);
  if (Folded) return subject;
  const names = Names.map((name) => name.slice(folder.length));
  if (Keys > Names.length) names.push("…");
  return [subject, make("code", {}, names.join(", "))];
}

/** @param {Write} write */
function timeCell({ Time, Folded }) {
  if (!Time) return "";
  const isSpan = Folded && ago(new Date(Folded.Time)) !== ago(new Date(Time));
  return make(
    "span",
    { className: "quiet" },
    ...(isSpan ? [dateOf(Folded.Time), " to "] : []),
    dateOf(Time),
  );
}

/**
 * Converts an RFC 3339 time to the value of a `datetime-local` field.
 * @param {string} text
 */
function localTimeOf(text) {
  const time = new Date(text);
  const shifted = new Date(time.getTime() - time.getTimezoneOffset() * 60_000);
  return shifted.toJSON()?.replace(/\.\d+Z$/, "") ?? "";
}

/**
 * Shows the filters. Changing them navigates, so a filtered list can be shared as a link.
 * @param {string} prefix
 * @param {Filters} filters
 */
function drawFilters(prefix, filters) {
  const kind = element("changes-kind", HTMLSelectElement);
  const author = element("changes-author", HTMLInputElement);
  const until = element("changes-until", HTMLInputElement);
  const fold = element("changes-fold", HTMLInputElement);
  kind.value = filters.kind;
  author.value = filters.author;
  until.value = localTimeOf(filters.until);
  fold.checked = filters.fold !== "false";
  /** @param {Event} event */
  const apply = (event) => {
    event.preventDefault();
    location.hash = changesHash(prefix, {
      kind: kind.value,
      author: author.value.replace(/[\u2068\u2069]/g, "").trim(), // a copied name has bidi marks
      until: until.value && new Date(until.value).toISOString(),
      fold: fold.checked ? "" : "false",
    });
  };
  $("changes-filters").onsubmit = apply;
  kind.onchange = apply;
  fold.onchange = apply;
}

/**
 * @param {string} prefix
 * @param {Filters} filters
 * @param {Write[]} writes
 */
function writesTable(prefix, filters, writes) {
  /** @param {Write} write */
  const originCell = (write) => {
    const author = write.AuthorName ?? write.Author;
    if (!author) return originOf(write);
    const href = changesHash(prefix, { ...filters, author });
    return make("a", { href, className: "quiet", title: "Filter by this author" }, originOf(write));
  };
  /** @type {[string, (write: Write) => unknown, string?][]} */
  const columns = [
    ["Keys", keysCell, "name"],
    ["Change", effectsOf],
    ["When", timeCell],
  ];
  if (writes.some(originOf)) columns.push(["By", originCell]);
  columns.push(["Index", ({ Index }) => Index, "number"]);
  columns.push(["", (write) => actionOf(prefix, write), "buttons"]);
  /** @param {Write} write */
  const textOf = (write) => [...write.Names, write.authorLabel, write.Index];
  const hasFilter = filters.until || filters.author || filters.kind;
  const empty = hasFilter ? "No changes match these filters." : "The history has no changes here.";
  /** @type {Write[]} */
  const rows = filtered(writes, textOf);
  const edits = rows.filter((write) => filters.fold === "false" || !isRoutine(write));
  const routine = rows.filter((write) => !edits.includes(write));
  /** @param {Write} write */
  const headingOf = (write) =>
    edits.length && write === routine[0] ? "Locks, expiries and repetitive writes" : "";
  return table(columns, [...edits, ...routine], "Index", empty, headingOf);
}

/**
 * States what the page's filter cannot find.
 * @param {Write[]} writes
 * @param {string | null} next
 */
function describeFilter(writes, next) {
  const isCut = writes.some(({ Keys, Names, Folded }) => Folded || Keys > Names.length);
  if (!next && !isCut && writes.length < SHOWN_WRITES_MAX) return "";
  return (
    `The filter searches only the names listed in ${counted(writes.length, "change")}, from ` +
    `index ${writes.at(-1)?.Index} to ${writes[0]?.Index}. To search the whole history, type a ` +
    "key prefix and press Enter, or use the Author field."
  );
}

/**
 * Returns the Changes page; see `page.js`.
 * @param {string} prefix
 * @param {URLSearchParams} parameters
 */
export async function changesView(prefix, parameters) {
  const isAdmin = parameters.get("of") === "admin";
  $("changes-filters").hidden = isAdmin;
  if (isAdmin) return adminChangesView(parameters);
  const { until = "", author = "", kind = "", fold = "" } = Object.fromEntries(parameters);
  const filters = { until, author, kind, fold };
  const frame = {
    title: prefix || "Changes",
    parent: prefix && ["#changes", "Changes"],
    filter: "Filter, or press Enter for a key prefix",
    /** @param {string} typed */
    onEnter(typed) {
      location.hash = changesHash(typed, filters);
    },
  };
  // The fields must outlast a failed read, and their text a refresh.
  if (!shownPage().onEnter) {
    drawFilters(prefix, filters);
    drawPage({ ...frame, body: () => [] });
  }
  const place = location.hash;
  const query = { ...filters, fold: fold !== "false", limit: PAGE_WRITES };
  let log = await readWithAuthors(prefix, query);
  // The history has the names of people, but not the descriptions of tokens.
  const accessor = author && !log.Writes.length && (await accessorOf(author));
  if (accessor) {
    query.author = accessor;
    log = await readWithAuthors(prefix, query);
  }
  let { Writes: writes, next } = log;
  const showOlder = async () => {
    try {
      const after = next;
      const older = await readWithAuthors(prefix, { ...query, after });
      if (after !== next || place !== location.hash) return;
      writes = [...writes, ...older.Writes].slice(-SHOWN_WRITES_MAX);
      next = older.next;
      drawPage();
    } catch (error) {
      toast(failureOf(error).message, true);
    }
  };
  return {
    ...frame,
    actions: [link(ADMIN_HASH, "ACLs, quotas and maintenance")],
    note: log.IsFiltered ? FILTERED : "",
    isCostly: true, // also, rows must not move under the pointer
    body: () => [
      make("p", { className: "quiet" }, describeReach(log)),
      filterText() && make("p", { className: "callout" }, describeFilter(writes, next)),
      writesTable(prefix, filters, writes),
      next ? button("Show older", showOlder) : "",
    ],
  };
}

/**
 * The short list next to the keys of a folder.
 * @typedef {object} Recent
 * @property {string | null} prefix
 * @property {Write[]} writes
 * @property {number} index The index at which `writes` is current.
 * @property {boolean} isLoading
 */

/** @type {Recent | null} */
let recent = null;

keepCurrent({
  forget() {
    recent = null;
    $("recent").hidden = true;
    redraw($("recent-writes"));
  },
});

/**
 * Adds the new writes to those of the short list. It is polled, so it folds only after a write, and
 * only the latest indexes instead of the whole history.
 * @param {string} prefix
 * @param {Recent} list
 */
async function readRecent(prefix, list) {
  const { signal } = new AbortController();
  const log = await readWithAuthors(prefix, { limit: FOLDER_WRITES, since: list.index }, signal);
  const retained = list.writes.filter(({ Index }) => Index >= (log.Oldest?.Index ?? Infinity));
  if (!log.Writes.length) return { ...log, Writes: retained };
  const since = Math.max(0, log.Writes[0].Index - FOLDED_INDEXES);
  const latest = await readWithAuthors(prefix, { limit: PAGE_WRITES, since, fold: true }, signal);
  const older = [...log.Writes, ...retained].filter(({ Index }) => Index <= since);
  return { ...latest, Writes: [...latest.Writes, ...older] };
}

/**
 * Updates the short list if it is visible. The edits of people come first.
 * @param {string | null} prefix
 */
export async function loadRecent(prefix) {
  if (recent?.prefix !== prefix) {
    recent = { prefix, writes: [], index: 0, isLoading: false };
    $("recent").hidden = true;
  }
  const list = recent;
  if (prefix === null || !$("empty").checkVisibility() || list.isLoading) return;
  list.isLoading = true;
  const log = await readRecent(prefix, list).catch(() => null);
  list.isLoading = false;
  if (!log || recent !== list) return; // the list of keys reports failures
  const edits = log.Writes.filter((write) => !isRoutine(write));
  list.writes = [...edits, ...log.Writes.filter(isRoutine)].slice(0, FOLDER_WRITES);
  list.index = log.Index;
  $("recent").hidden = false;
  element("recent-all", HTMLAnchorElement).href = changesHash(prefix);
  const notes = [
    list.writes.length ? "" : "No recent changes here.",
    describeReach(log),
    log.IsFiltered ? FILTERED : "",
  ];
  $("recent-note").textContent = notes.join(" ").trim();
  redraw($("recent-writes"), ...list.writes.map((write) => writeItem(prefix, write)));
}
