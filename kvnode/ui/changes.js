// Recent writes: the page that lists them, and the short list next to the keys of a folder.

import { hashOf, keyHashOf, secret } from "./api.js";
import { $, button, make, redraw, toast } from "./dom.js";
import { describeAuthor } from "./history.js";
import { drawPage, filtered, link, table } from "./page.js";
import { reviewWrite } from "./review.js";
import { dateOf } from "./timestamps.js";
import { describeReach, readWrites } from "./writes.js";

const PAGE_WRITES = 100;
const SHOWN_WRITES_MAX = 500;
const FOLDER_WRITES = 8;
const FILTERED = "Your token may not read every key here, so some changes may be hidden.";
const EFFECTS = [["Created", "passing"], ["Changed", "accent"], ["Deleted", "critical"]];
const CAUSES = { expire: "TTL expired", "session-end": "session ended", acquire: "lock acquired", release: "lock released", copy: "copy", move: "move" };

const changesHash = (prefix) => `#changes/${hashOf(prefix).slice(2)}`;
const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);
const subjectOf = ({ Keys, Names, Prefix }) => (Keys === 1 ? Names[0] : folderOf(Prefix) || "several folders");
const causesOf = ({ By }) => By.map((cause) => CAUSES[cause]).filter(Boolean).join(", ");

const effectsOf = (write) => make("span", { className: "tags" }, ...EFFECTS.filter(([field]) => write[field]).map(([field, level]) => make(
  "span", { className: `kind ${level}` }, `${write.Keys > 1 ? `${write[field].toLocaleString()} ` : ""}${field.toLowerCase()}`)));

async function readNamed(prefix, options) {
  const log = await readWrites(prefix, options);
  await Promise.all(log.Writes.map(async (write) => { write.authorName = write.Author ? await describeAuthor(write.Author, write.AuthorName) : ""; }));
  return log;
}

function reviewButton(prefix, write) {
  const facts = [write.Time && new Date(write.Time).toLocaleString(), write.authorName, causesOf(write)];
  const text = facts.filter(Boolean).join(" · ");
  return button("Review…", () => reviewWrite(prefix, write.Index, write.Keys, text), "", `Review or undo write ${write.Index}`);
}

function keysCell(write) {
  const { Keys, Names, Prefix } = write;
  if (Keys === 1) return link(keyHashOf(Names[0]), Names[0]);
  const folder = folderOf(Prefix);
  const names = Names.map((name) => name.slice(folder.length)).join(", ") + (Keys > Names.length ? ", …" : "");
  return [link(hashOf(folder), subjectOf(write)), make("code", {}, names)];
}

export async function changesView(prefix) {
  const log = await readNamed(prefix, { limit: PAGE_WRITES });
  let { Writes: writes, next } = log;
  const place = location.hash;
  const showOlder = async () => {
    try {
      const after = next;
      const older = await readNamed(prefix, { limit: PAGE_WRITES, after });
      if (after !== next || place !== location.hash) return;
      [writes, next] = [[...writes, ...older.Writes].slice(-SHOWN_WRITES_MAX), older.next];
      drawPage();
    } catch (error) {
      toast(error.message, true);
    }
  };
  const columns = () => [
    ["Keys", keysCell, "name"],
    ["Change", effectsOf],
    ["When", ({ Time }) => (Time ? dateOf(Time) : "")],
    ...writes.some((write) => write.authorName || causesOf(write)) ? [["By", (write) => [write.authorName, causesOf(write)].filter(Boolean).join(" · ")]] : [],
    ["Index", ({ Index }) => Index, "number"],
    ["", (write) => reviewButton(prefix, write), "buttons"],
  ];
  return {
    title: prefix || "Changes",
    parent: prefix && ["#changes", "Changes"],
    filter: "Filter, or press Enter for a key prefix",
    onEnter: (typed) => { location.hash = changesHash(typed.startsWith(prefix) ? typed : prefix + typed); },
    note: log.IsFiltered ? FILTERED : "",
    isCostly: true, // also, rows must not move under the pointer
    body: () => [
      make("p", { className: "quiet" }, describeReach(log)),
      table(columns(), filtered(writes, (write) => [...write.Names, write.authorName, write.Index]), "The history has no changes here."),
      next ? button("Show older", showOlder) : "",
    ],
  };
}

// --- next to the keys of a folder -----------------------------------------------------------------------

let recent = null; // the `prefix` and `token` of the short list, its `writes`, and the `index` that they are current at

// Updates the short list if it is visible. Only new writes are read, because a search of the history is slow.
export async function loadRecent(prefix) {
  if (recent?.prefix !== prefix || recent.token !== secret()) {
    recent = { prefix, token: secret(), writes: [], index: 0 };
    $("recent").hidden = true;
  }
  const mine = recent;
  if (prefix === null || !$("empty").checkVisibility() || mine.isLoading) return;
  mine.isLoading = true;
  const log = await readNamed(prefix, { limit: FOLDER_WRITES, since: mine.index, signal: new AbortController().signal }).catch(() => null);
  mine.isLoading = false;
  if (!log || recent !== mine) return; // the list of keys reports failures
  mine.writes = [...log.Writes, ...mine.writes.filter(({ Index }) => Index >= (log.Oldest?.Index ?? Infinity))].slice(0, FOLDER_WRITES);
  mine.index = log.Index;
  $("recent").hidden = false;
  $("recent-all").href = changesHash(prefix);
  $("recent-note").textContent = [mine.writes.length ? "" : "No recent changes here.", describeReach(log), log.IsFiltered ? FILTERED : ""].join(" ").trim();
  redraw($("recent-writes"), ...mine.writes.map((write) => make("li", {},
    make("code", {}, subjectOf(write).replace(prefix, "") || prefix), effectsOf(write),
    make("span", { className: "quiet small when" }, write.Time ? dateOf(write.Time) : "", write.authorName && ` by ${write.authorName}`),
    reviewButton(prefix, write))));
}
