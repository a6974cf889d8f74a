// Compares two values side by side, and shows the dialog that does so for the revisions of a key.

import { $, make, redraw } from "./dom.js";
import { asBytes, sameBytes } from "./encoding.js";
import { diffArrays, diffWordsWithSpace } from "./jsdiff.min.js";

const TIMEOUT_MS = 1000;
const CONTEXT_LINES = 8;
const ROWS_MAX = 3000;
const WORD_DIFF_LENGTH_MAX = 2000;

let revisions = [];
let areRevisionsMasked = false;
let selectable = null; // the table in which the selection began; its `data-side` is "0" (left) or "1"
const origins = new WeakMap(); // the content and the line index that each cell shows

const linesOf = (content) => (content ? content.text.replaceAll("\r", "␍").split("\n") : []);

// Returns the contents of both cells of a changed line, with the changed words marked.
function marked(before, after) {
  const parts = before !== undefined && after !== undefined && before.length + after.length <= WORD_DIFF_LENGTH_MAX
    && diffWordsWithSpace(before, after, { maxEditLength: 40 });
  if (!parts) return [before, after].map((line) => (line === undefined ? null : [line]));
  const side = (own, other, tag) => parts.filter((part) => !part[other]).map((part) => (part[own] ? make(tag, {}, part.value) : part.value));
  return [side("removed", "added", "del"), side("added", "removed", "ins")];
}

function* rowsOf(...contents) {
  const [before, after] = contents.map(linesOf);
  const parts = diffArrays(before, after, { timeout: TIMEOUT_MS }) ?? [{ removed: true, value: before }, { added: true, value: after }];
  const numbers = [0, 0];
  const originRef = (content, line) => (cell) => { if (cell) origins.set(cell, content && { content, line }); };
  const row = (cells, classes = ["", ""]) => make("tr", {}, ...cells.flatMap((content, side) => [
    make("td", { className: `line ${content ? classes[side] : "void"}` }, content ? numbers[side] += 1 : ""),
    make("td", { className: content ? classes[side] : "void", ref: originRef(content && contents[side], numbers[side] - 1) }, ...content ?? []),
  ]));
  for (let at = 0; at < parts.length; at += 1) {
    const { added, removed, value } = parts[at];
    if (added || removed) {
      const [left, right] = added ? [[], value] : [value, parts[at + 1]?.added ? parts[at += 1].value : []];
      for (let line = 0; line < Math.max(left.length, right.length); line += 1) yield row(marked(left[line], right[line]), ["removed", "added"]);
      continue;
    }
    const folded = value.length - 2 * CONTEXT_LINES;
    for (const line of folded > 1 ? value.slice(0, CONTEXT_LINES) : value) yield row([[line], [line]]);
    if (folded <= 1) continue;
    yield make("tr", {}, make("td", { colSpan: 4, className: "fold" }, `${folded.toLocaleString()} unchanged lines`));
    for (const side of [0, 1]) numbers[side] += folded;
    for (const line of value.slice(-CONTEXT_LINES)) yield row([[line], [line]]);
  }
}

// Describes the differences that the lines do not show.
function notesOn(before, after) {
  if (!before || !after) return [before || after ? "The key did not exist at one of these revisions." : "The key did not exist."];
  const endOf = ({ lineEnd }) => (lineEnd === "\n" ? "LF" : "CRLF");
  return [
    sameBytes(asBytes(before), asBytes(after)) ? "The values are identical." : before.bytes || after.bytes ? "Binary values are compared up to 4 KiB." : "",
    before.flags === after.flags ? "" : `The flags changed from ${before.flags} to ${after.flags}.`,
    before.ttl === after.ttl ? "" : `The TTL changed from ${before.ttl ?? "none"} to ${after.ttl ?? "none"}.`,
    before.lineEnd === after.lineEnd ? "" : `The line endings changed from ${endOf(before)} to ${endOf(after)}.`,
  ];
}

function compare(before, after, notes, isMasked) {
  if (isMasked) {
    const differ = before && after && !sameBytes(asBytes(before), asBytes(after));
    return { rows: [], note: [differ ? "The sensitive value changed." : "The value is sensitive.", ...notes].join(" ").trim() };
  }
  const rows = [];
  for (const row of rowsOf(before, after)) {
    if (rows.length === ROWS_MAX) {
      notes.push(`Only the first ${ROWS_MAX.toLocaleString()} lines are shown.`);
      break;
    }
    rows.push(row);
  }
  return { rows, note: notes.join(" ").trim() };
}

// Returns an element that compares two contents. One of them is null if the key did not exist.
export function diffTable(before, after, isMasked = false) {
  const only = before ?? after;
  const facts = [only.flags === "0" ? "" : `Flags: ${only.flags}.`, only.ttl ? `TTL: ${only.ttl}.` : ""];
  const { rows, note } = compare(before, after, before && after ? notesOn(before, after) : facts, isMasked);
  const columns = make("colgroup", {}, ...Array.from({ length: 4 }, () => make("col")));
  return make("div", {}, make("div", { className: "diff", tabIndex: 0 }, make("table", {}, columns, make("tbody", {}, rows))), make("p", { className: "small" }, note));
}

function draw() {
  const [before, after] = ["diff-from", "diff-to"].map((id) => revisions[$(id).value]);
  const { rows, note } = before.isPurged || after.isPurged ? { rows: [], note: "One of these values was erased from the history." }
    : compare(before.content, after.content, notesOn(before.content, after.content), areRevisionsMasked);
  redraw($("diff"), rows);
  $("diff-note").textContent = note;
}

// Compares the revision at position `at` of a key's history with the one before it. `labelOf` describes a revision.
export function showDiff(key, history, at, labelOf, isMasked) {
  [revisions, areRevisionsMasked] = [history, isMasked];
  $("diff-title").textContent = key;
  for (const [id, selected] of [["diff-from", at + 1], ["diff-to", at]]) {
    redraw($(id), history.map((revision, value) => make("option", { value }, labelOf(revision))));
    $(id).value = selected;
  }
  draw();
  $("diff-box").showModal();
}

// Removes the values from the open dialog that a newer list of the key's revisions shows as erased.
export function hideErased(newer) {
  const latest = newer.find(({ isPurged }) => isPurged); // a purge erases all earlier values, also unlisted ones
  const isErased = ({ index, content }) => content && index <= latest?.index;
  if (!$("diff-box").open || !revisions.some(isErased)) return;
  revisions = revisions.map((old) => (isErased(old) ? { ...old, content: null, isPurged: true } : old));
  draw();
}

// Makes the side under the pointer the only selectable part of all diffs.
function chooseSide({ target, button, shiftKey }) {
  if (button || (shiftKey && selectable) || target.matches(".diff")) return; // the selection continues, or this is a scroll bar
  const cell = target.closest(".diff td");
  const [table, side] = cell ? [cell.closest("table"), cell.cellIndex < 2 ? "0" : "1"] : [null];
  if (table === selectable && side === table?.dataset.side) return;
  getSelection().removeAllRanges();
  selectable?.removeAttribute("data-side");
  selectable = table;
  table?.setAttribute("data-side", side);
}

// Copies the selected part of one side from its value, so that folded lines and line endings are included.
function copySide(event) {
  const selection = getSelection();
  if (!selectable || selection.isCollapsed) return;
  const range = selection.getRangeAt(0).cloneRange();
  const { endContainer, endOffset } = selection.getRangeAt(selection.rangeCount - 1); // Firefox splits a selection
  range.setEnd(endContainer, endOffset);
  const cells = [...selectable.querySelectorAll(`td:nth-child(${selectable.dataset.side === "0" ? 2 : 4})`)]
    .filter((cell) => origins.get(cell) && range.intersectsNode(cell));
  if (!cells.length) return;
  const columnOf = (cell, node, offset) => {
    if (!cell.contains(node)) return undefined;
    const start = new Range();
    start.setStart(cell, 0);
    start.setEnd(node, offset);
    return start.toString().length;
  };
  const [{ content, line: first }, { line: last }] = [cells[0], cells.at(-1)].map((cell) => origins.get(cell));
  const lines = content.text.split("\n").slice(first, last + 1);
  lines.push(lines.pop().slice(0, columnOf(cells.at(-1), endContainer, endOffset)));
  lines[0] = lines[0].slice(columnOf(cells[0], range.startContainer, range.startOffset));
  event.clipboardData.setData("text/plain", lines.join(content.lineEnd));
  event.preventDefault();
}

export function startDiff() {
  document.addEventListener("pointerdown", chooseSide);
  document.addEventListener("copy", copySide);
  $("diff-box").addEventListener("change", draw);
  $("diff-box").addEventListener("close", () => { if (!$("diff-box").open) redraw($("diff")); });
}
