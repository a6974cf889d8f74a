// @ts-check
// The second list of the Changes page: who changed ACLs, quotas, limits, maintenance and members.

import { getJson } from "./api.js";
import { diffTable } from "./diff.js";
import { Disclosure, make } from "./dom.js";
import { describeAuthor } from "./history.js";
import { filtered, link, message, panel } from "./page.js";
import { dateOf } from "./timestamps.js";

/**
 * @typedef {object} AdminChange
 * @property {number} Index
 * @property {string} Time
 * @property {string} Kind
 * @property {string} Action
 * @property {string} Name
 * @property {string} ID
 * @property {string} [Author]
 * @property {string} [AuthorName]
 * @property {string} [authorLabel] Added by the UI.
 * @property {object | null} Old
 * @property {object | null} New
 */

export const ADMIN_HASH = "#changes?of=admin";
const SHOWN_MAX = 200;
/** @type {Record<string, string>} */
const GROUPS = {
  "All but logins":
    "token,policy,role,template,auth-method,binding-rule," +
    "quota,limit,sensitive,maintenance,restore,member",
  ACLs: "token,policy,role,template,auth-method,binding-rule",
  Logins: "login",
  "Quotas and limits": "quota,limit",
  "Sensitive marks": "sensitive",
  Maintenance: "maintenance",
  "Restores and members": "restore,member",
};

/**
 * Returns an object as the content of a diff, with the lines of a long text on lines of their own.
 * @param {object | null} fields
 */
function contentOf(fields) {
  const lines = Object.entries(fields ?? {}).flatMap(([name, value]) => {
    if (value === "" || value === null) return [];
    const text = typeof value === "string" ? value.trimEnd() : JSON.stringify(value, null, 2);
    return text.includes("\n") ? [`${name}:`, text] : [`${name}: ${text}`];
  });
  return fields && { text: lines.join("\n"), lineEnd: "\n", flags: "0" };
}

/** @param {AdminChange} change */
function itemOf({ Index, Time, Kind, Action, Name, ID, authorLabel, Old, New }) {
  const by = authorLabel ? ` by ${authorLabel}` : "";
  const summary = [
    make("span", { className: "tag" }, `${Action} ${Kind}`),
    make("code", {}, [Name, ID].filter((text, at) => text && !(at && ID === Name)).join(" · ")),
    make("span", { className: "quiet small" }, dateOf(Time), by),
    make("span", { className: "quiet small" }, `index ${Index}`),
  ];
  const content = () => diffTable(contentOf(Old), contentOf(New));
  return make(Disclosure, { key: [Index, Kind, Action, ID, Name].join(), summary, content });
}

/**
 * Returns the page; see `page.js`.
 * @param {URLSearchParams} parameters
 */
export async function adminChangesView(parameters) {
  const group = parameters.get("group") ?? "";
  const chosen = Object.hasOwn(GROUPS, group) ? group : Object.keys(GROUPS)[0];
  /** @type {{ Changes: AdminChange[], Hidden: string[], Truncated: string[] }} */
  const found = await getJson(`../v1/changes?limit=${SHOWN_MAX + 1}&kind=${GROUPS[chosen]}`);
  const changes = found.Changes.slice(0, SHOWN_MAX);
  await Promise.all(
    changes.map(async (change) => {
      const { Author, AuthorName } = change;
      change.authorLabel = Author ? await describeAuthor(Author, AuthorName) : "";
    }),
  );
  const notes = [
    found.Hidden.length && `Your token may not read all changes of: ${found.Hidden.join(", ")}.`,
    found.Changes.length > SHOWN_MAX
      ? `These are the latest ${SHOWN_MAX}. Run kvnode changes for older ones.`
      : found.Truncated.length && `Older changes were dropped: ${found.Truncated.join(", ")}.`,
  ];
  /** @param {string} name */
  const choice = (name) =>
    name === chosen
      ? make("b", {}, name)
      : link(`${ADMIN_HASH}&${new URLSearchParams({ group: name })}`, name);
  /** @param {AdminChange} change */
  const textOf = ({ Kind, Action, Name, ID, authorLabel }) => [Kind, Action, Name, ID, authorLabel];
  return {
    title: "Administration",
    parent: ["#changes", "Changes"],
    filter: "Filter",
    note: notes.filter(Boolean).join(" "),
    isCostly: true, // also, rows must not move under the pointer
    body() {
      const items = filtered(changes, textOf).map(itemOf);
      return [
        make("nav", { className: "admin-groups" }, ...Object.keys(GROUPS).map(choice)),
        panel(
          make("div", { className: "admin-changes" }, items),
          items.length ? "" : message("No changes were found."),
        ),
      ];
    },
  };
}
