// The history of a key: who changed it and when. Revisions can be compared, loaded into the editor, or erased.

import { apiRequest, exactFlags, getJson, hashOf, keyPath, routePath } from "./api.js";
import { hideErased, showDiff } from "./diff.js";
import { $, button, counted, make, redraw } from "./dom.js";
import { asContent, decodeBase64 } from "./encoding.js";
import { keepCurrent } from "./freshness.js";
import { hasAcls, may } from "./permissions.js";
import { MASK, readMarks } from "./sensitive.js";
import { ownToken } from "./sign-in.js";
import { dateOf, timeOf } from "./timestamps.js";
import { describeReach, readReach } from "./writes.js";

const PAGE_REVISIONS = 50;
const REVISIONS_MAX = 1000; // the most that the node returns

// Returns a key's revisions, newest first. `content` is null for a delete and for an erased value.
export async function readHistory(key, limit) {
  const response = await apiRequest("GET", `${keyPath(key)}?history&limit=${limit}`);
  const json = response.status === 404 ? "[]" : await response.text();
  const allFlags = exactFlags(json);
  const revisions = JSON.parse(json).map(({ Index: index, By: by, Entry: entry, Time: time, Author: author, AuthorName: person, Purged: isPurged }) => {
    const flags = entry && allFlags.shift();
    return { index, by: by ?? "before", time, author, person, isPurged, content: entry && !isPurged ? { ...asContent(decodeBase64(entry.Value)), flags } : null };
  });
  return { revisions, more: response.headers.has("X-Kvnode-More") };
}

// Erases a key's earlier values. Returns its other names that lost values too, whether its own current value `isEqual`
// to an erased one or contains it, and a description of what remains in other keys.
export async function purgeHistory(key) {
  const report = await (await apiRequest("DELETE", routePath("history", key))).json();
  const others = report.StillCurrent?.filter((name) => name !== key) ?? [];
  const remaining = [
    others.length && `It is still in the current value of ${others.join(", ")}. If that value is the secret, overwrite or delete it there, and erase again.`,
    report.StillInHistory && `It is still in the history of ${report.StillInHistory.join(", ")}. Erase it there too.`,
    report.StillHidden && "A move left it in a key that you may not read. Ask someone who may write that key to erase again.",
  ].filter(Boolean);
  if (remaining.length && report.IsTruncated) remaining.push("Further keys are not listed.");
  return { moved: report.Moved ?? [], isEqual: report.StillCurrent?.includes(key), remaining: remaining.join("\n\n"), isFiltered: Boolean(report.IsFiltered) };
}

const BUILT_IN = new Map([
  ["00000000-0000-0000-0000-000000000001", "Initial Management Token"],
  ["00000000-0000-0000-0000-000000000002", "Anonymous Token"],
]);
const owners = new Map([...BUILT_IN].map(([accessor, name]) => [name.toLowerCase(), accessor])); // of the labels in use
const descriptions = new Map(); // promises of token descriptions, by accessor ID
keepCurrent({ load: () => descriptions.clear() });

// Returns the deleted tokens that the record has with this ID, or with this in their description.
async function deletedTokens(name) {
  const { Changes } = await getJson(`../v1/changes?${new URLSearchParams({ kind: "token,login", name, limit: "0" })}`);
  return Changes.filter(({ New }) => !New).map(({ Old }) => Old);
}

// Returns `label`, unless it already stands for another token. Then the whole accessor ID follows `name`.
function uniqueLabel(accessor, name, label = name) {
  const key = label.trim().replace(/\s+/g, " ").toLowerCase();
  if (!owners.has(key)) owners.set(key, accessor);
  return owners.get(key) === accessor ? label : `${name} (token\u00a0${accessor})`;
}

// Returns a label that no other token has on this page: the person who has the token, or else its description if
// that can be read, or else its whole accessor ID, because IDs that users supply often begin alike.
export async function describeAuthor(accessor, person) {
  const name = `\u2068${person}\u2069`; // isolates right-to-left names
  if (person) return uniqueLabel(accessor, name, `${name} (token\u00a0${accessor.slice(0, 8)})`);
  if (BUILT_IN.has(accessor)) return BUILT_IN.get(accessor);
  if (may.readAcls && !descriptions.has(accessor)) {
    descriptions.set(accessor, apiRequest("GET", `../v1/acl/token/${encodeURIComponent(accessor)}?hide-secrets`)
      .then((response) => response.json()).then(({ Description }) => Description)
      .catch(async () => (await deletedTokens(accessor))[0]?.Description).catch(() => ""));
  }
  const description = accessor === ownToken()?.AccessorID ? ownToken().Description : may.readAcls && await descriptions.get(accessor);
  return uniqueLabel(accessor, description || `token ${accessor}`);
}

// The inverse of `describeAuthor`: returns the accessor ID, or its start, that a label stands for, or undefined.
export async function accessorOf(label) {
  const shown = /(?:^|\()token\s([0-9a-f-]{8,})\)?$/i.exec(label);
  if (shown) return shown[1];
  if (BUILT_IN.has(owners.get(label.toLowerCase()))) return owners.get(label.toLowerCase());
  const tokens = hasAcls() && may.readAcls ? await getJson("../v1/acl/tokens?hide-secrets") : [ownToken()];
  const isMatch = (token) => token?.Description?.trim().toLowerCase() === label.toLowerCase();
  const matches = (tokens.some(isMatch) || !(hasAcls() && may.readAcls) ? tokens : await deletedTokens(label)).filter(isMatch);
  if (matches.length > 1) throw new Error(`Several tokens have the description “${label}”. Clear the filter, and click the author of a change instead.`);
  return matches[0]?.AccessorID;
}

const actionOf = ({ by, authorName }) => (authorName ? `${by} by ${authorName}` : by);
const labelOf = (revision) => [revision.index, revision.time && new Date(revision.time).toLocaleString(), actionOf(revision)].filter(Boolean).join(" · ");

function revisionRow(key, revisions, at, use, isMasked) {
  const { index, time, author, isPurged, content } = revisions[at];
  const compare = button("Diff", () => showDiff(key, revisions, at, labelOf, isMasked), "", `Diff of the change at index ${index}`, { disabled: at === revisions.length - 1 });
  const take = button("Load", () => use(index), "writes", `Load the value at index ${index}`, { disabled: !content, title: "Load this value into the editor without saving it" });
  let shown = isPurged ? "(erased)" : "(deleted)";
  if (content && isMasked) shown = MASK;
  else if (content) shown = content.bytes ? `${counted(content.bytes.length, "byte")}, binary` : content.text.slice(0, 200) + (content.text.length > 200 ? "…" : "");
  return make("li", { key: index }, make("b", {}, index), time ? dateOf(time) : timeOf(index),
    make("span", { title: author ?? "" }, actionOf(revisions[at])), compare, take, make("code", {}, shown));
}

let latest = null; // identifies the latest request; responses to earlier ones are not drawn

export function clearHistory() {
  latest = null;
  redraw($("revisions"));
  redraw($("past-note"));
}

// Shows a key's history. `use` is called with the index of the revision that the user selects. Returns the
// revisions, or undefined if they could not be read. Sensitive values are masked unless `isRevealed`.
export async function loadHistory(key, use, isRevealed, limit = latest?.key === key ? latest.limit : PAGE_REVISIONS) {
  if (latest?.key !== key) clearHistory(); // the list still shows another key
  const mine = latest = { key, limit };
  try {
    const [{ revisions, more }, reach] = await Promise.all([readHistory(key, limit), readReach(key).then(describeReach, () => "")]);
    await Promise.all(revisions.filter(({ author }) => author).map(async (revision) => { revision.authorName = await describeAuthor(revision.author, revision.person); }));
    const isMasked = !isRevealed && (await readMarks())(key);
    if (latest !== mine) return latest?.key === key ? revisions : undefined;
    hideErased(revisions);
    redraw($("revisions"), ...revisions.map((_, at) => revisionRow(key, revisions, at, use, isMasked)));
    const older = revisions.length === limit && limit < REVISIONS_MAX
      ? button("Show older", () => loadHistory(key, use, isRevealed, Math.min(2 * limit, REVISIONS_MAX)))
      : make("a", { href: `#changes/${hashOf(key).slice(2)}?fold=false` }, "Older revisions are under Changes.");
    redraw($("past-note"), more ? older : reach);
    return revisions;
  } catch (error) {
    if (latest !== mine) return;
    clearHistory();
    redraw($("past-note"), error.message);
  }
}
