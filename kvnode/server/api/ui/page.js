// The frame and the building blocks of the views that consist of tables.
//
// Such a view is an async function that returns a page: a `title`, a `body` function that returns elements, and
// optionally a `parent` link, a `badge`, `actions`, a `note`, a `problem` and the label of a `filter` field, whose text
// Enter passes to `onEnter`. A page that `isCostly` states its age (`readAt`, by default now), and
// is polled only if it has an `update` function, which returns the next page.

import { $, make, redraw } from "./dom.js";

const ROWS_MAX = 500;

let page = null;

export const shownPage = () => page;
export const filterText = () => $("page-filter").value.trim();

export const link = (href, text, className = "") => make("a", { href, className }, text);
export const code = (text) => make("code", {}, text);
export const quiet = (text) => make("span", { className: "quiet" }, text);
export const badge = (level, text) => make("span", { className: `badge ${level}` }, text);
export const tags = (names) => make("span", { className: "tags" }, ...names.map((name) => make("span", { className: "tag" }, name)));
export const pairs = (object) => Object.entries(object ?? {}).filter(([, value]) => value).map(([name, value]) => `${name}=${value}`);
export const panel = (...children) => make("div", { className: "panel" }, children);
export const message = (text) => make("p", { className: "message" }, text);
export const hiddenBy = (subject, permission) => `${subject} hidden, because your token lacks ${permission}.`;

// A key figure. With `href`, it links to the details.
export const tile = (label, value, detail, { level = "", href } = {}) => make(
  href ? "a" : "div", { className: "panel tile", ...href && { href } },
  make("span", { className: "label" }, label), make("b", {}, value), make("span", { className: `detail ${level}` }, detail));

// Returns the rows in which every word of the filter occurs. `textOf` returns a row's searchable strings.
export function filtered(rows, textOf) {
  const words = filterText().toLowerCase().split(/\s+/);
  return rows.filter((row) => {
    const text = textOf(row).join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  });
}

// `columns` are [heading, function that returns a row's cell, optional class name]. `id` is the field or
// function that identifies a row. `empty` replaces a table without rows, and `headingOf` may return a heading to put
// above a row. On a phone, the style sheet turns each row into a card.
export function table(columns, rows, id, empty = "", headingOf = (_row) => "") {
  if (!rows.length) return panel(message(filterText() ? "Nothing matches the filter." : empty));
  const rowsOf = (row) => [
    headingOf(row) && make("tr", { key: headingOf(row), className: "group" }, make("th", { colSpan: columns.length }, headingOf(row))),
    make("tr", { key: typeof id === "string" ? row[id] : id(row) }, columns.map(([heading, content, className]) => make("td", { key: heading, className, "data-label": heading }, content(row)))),
  ].filter(Boolean);
  const more = rows.length - ROWS_MAX;
  return panel(
    make("table", {},
      make("thead", {}, make("tr", {}, ...columns.map(([heading, , className = ""]) => make("th", { scope: "col", className }, heading)))),
      make("tbody", {}, rows.slice(0, ROWS_MAX).flatMap(rowsOf))),
    more > 0 ? message(`${more.toLocaleString()} more rows are not shown. Use the filter to find them.`) : "");
}

export function drawPage(next = page) {
  if (next !== page) $("page-age").textContent = next.isCostly ? `as of ${(next.readAt ?? new Date()).toLocaleTimeString()}` : "";
  page = next;
  $("page-title").textContent = page.title;
  redraw($("page-parent"), ...page.parent ? [link(...page.parent), " /"] : []);
  redraw($("page-badge"), page.badge ?? "");
  redraw($("page-actions"), ...page.actions ?? []);
  $("page-filter").hidden = !page.filter;
  $("page-filter").placeholder = $("page-filter").ariaLabel = page.filter ?? "";
  $("page-note").textContent = page.note ?? "";
  $("page-problem").textContent = page.problem ?? "";
  redraw($("page-body"), ...page.body());
}

// Replaces the page's data with an error message. The filter stays, because its text may have caused the error.
export function drawProblem(problem) {
  const { title, parent, filter, onEnter } = page;
  drawPage({ title, parent, filter, onEnter, problem, body: () => [] });
}

// Empties the frame while the next page loads.
export function clearPage(title) {
  $("page-filter").value = "";
  drawPage({ title, body: () => [] });
}

export function startPage() {
  $("page-filter").addEventListener("input", () => redraw($("page-body"), ...page.body()));
  $("page-filter").addEventListener("keydown", ({ key, target }) => { if (key === "Enter") page.onEnter?.(target.value.trim()); });
}
