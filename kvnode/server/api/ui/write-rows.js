// @ts-check
// The parts of a row that shows one write, or a folded series of them.

import { hashOf } from "./api.js";
import { button, make } from "./dom.js";
import { describeAuthor } from "./history.js";
import { link } from "./page.js";
import { Review } from "./review.js";
import { dateOf } from "./timestamps.js";
import { readWrites } from "./writes.js";

/** @import { Write, WritesQuery } from "./writes.js" */

export const FILTERED = "Your token may not read every key here, so some changes may be hidden.";
const EFFECTS = /** @type {const} */ ([
  ["Created", "passing"],
  ["Changed", "accent"],
  ["Deleted", "critical"],
]);
/** @type {Record<string, string>} */
const CAUSES = {
  expire: "TTL expired",
  "session-end": "session ended",
  acquire: "lock acquired",
  release: "lock released",
  copy: "copy",
  move: "move",
};

/**
 * Returns the URL fragment of the Changes page. Empty filters are left out.
 * @param {string} prefix
 * @param {Record<string, string>} filters
 */
export function changesHash(prefix, filters = {}) {
  const query = String(new URLSearchParams(Object.entries(filters).filter(([, value]) => value)));
  return `#changes/${hashOf(prefix).slice(2)}${query && `?${query}`}`;
}

/** @param {string} name */
export const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);

/** @param {Write} write */
export function subjectOf({ Keys, Names, Prefix, Folded }) {
  if (Folded && Folded.Prefix !== Prefix) return `${Folded.Prefix}…`;
  return Keys === 1 ? Names[0] : folderOf(Prefix) || "several folders";
}

/**
 * Returns the author, and any operation other than a put or a delete.
 * @param {Write} write
 */
export const originOf = ({ authorLabel, By }) =>
  [authorLabel, ...By.map((cause) => CAUSES[cause])].filter(Boolean).join(" · ");

/** @param {Write} write */
export function effectsOf(write) {
  const tags = EFFECTS.filter(([field]) => write[field]).map(([field, level]) => {
    const count = write.Keys > 1 ? `${write[field].toLocaleString()} ` : "";
    // A series has no colour, so that the writes of people stand out.
    const className = write.Folded ? "tag" : `kind ${level}`;
    const times = write.Folded ? ` × ${write.Folded.Writes.toLocaleString()}` : "";
    const isMove = field === "Deleted" && write.By.includes("move");
    const verb = isMove ? "moved away" : field.toLowerCase();
    return make("span", { className }, count + verb + times);
  });
  return make("span", { className: "tags" }, ...tags);
}

/**
 * Like `readWrites`, but also fills in each `authorLabel`.
 * @param {string} prefix
 * @param {WritesQuery} query
 * @param {AbortSignal} [signal]
 */
export async function readWithAuthors(prefix, query, signal) {
  const log = await readWrites(prefix, query, signal);
  await Promise.all(
    log.Writes.map(async (write) => {
      write.authorLabel = write.Author && (await describeAuthor(write.Author, write.AuthorName));
    }),
  );
  return log;
}

/**
 * Returns a button that reviews a write, or a link that lists the writes of a series.
 * @param {string} prefix
 * @param {Write} write
 * @param {() => void} [onWritten]
 */
export function actionOf(prefix, write, onWritten) {
  const { Index: index, Keys: keys, Time, Folded, Author: author = "" } = write;
  if (Folded && Time) {
    // The filter has whole seconds, and must include the newest write.
    const until = new Date(new Date(Time).setMilliseconds(1000)).toISOString();
    // A common prefix can end within a character, or in a path segment that a URL cannot have.
    const shared = Folded.Prefix.replace(/[.\ufffd]+$/, "");
    return link(changesHash(shared, { until, author, fold: "false" }), "Show each");
  }
  const description = [Time && new Date(Time).toLocaleString(), originOf(write)]
    .filter(Boolean)
    .join(" · ");
  const open = () => new Review({ index, prefix, keys, description, onWritten }).open();
  return button("Review…", open, "", `Review or undo write ${index}`);
}

/**
 * Returns an item for a short list of the writes in a folder.
 * @param {string} prefix
 * @param {Write} write
 * @param {() => void} [onWritten]
 */
export function writeItem(prefix, write, onWritten) {
  const author = write.authorLabel ? ` by ${write.authorLabel}` : "";
  return make(
    "li",
    { key: write.Index },
    make("code", {}, subjectOf(write).replace(prefix, "") || prefix),
    effectsOf(write),
    make("span", { className: "quiet small when" }, write.Time ? dateOf(write.Time) : "", author),
    actionOf(prefix, write, onWritten),
  );
}
