// @ts-check
// Decides which values are masked, by the rule of `kvnode/common/sensitive.py`.

import { apiRequest, getJson, routePath } from "./api.js";

/** @import { Step } from "./undo-plan.js" */

export const MASK = "(sensitive)";
const SINGLE_MARKS_MAX = 32;

/**
 * Returns a function that tells whether a key is sensitive. All are if the marks cannot be read.
 * Call it after reading the values, because a copy gets its mark together with its value.
 * With `orBelow`, a folder also counts if it contains a marked name.
 * @returns {Promise<(key: string, orBelow?: boolean) => boolean>}
 */
export async function readMarks() {
  /** @type {string[] | null} */
  const names = await getJson("../v1/sensitive", undefined, undefined).catch(() => null);
  return names ? coverageOf(names) : () => true;
}

/**
 * Returns a function that tells whether some marks cover a key; see `readMarks`.
 * @param {string[]} names
 * @returns {(key: string, orBelow?: boolean) => boolean}
 */
export function coverageOf(names) {
  /** @param {string} name */
  const folderOf = (name) => (name.endsWith("/") ? name : `${name}/`);
  return (key, orBelow = false) =>
    names.some(
      (name) => key === name || key.startsWith(folderOf(name)) || (orBelow && name.startsWith(key)),
    );
}

/**
 * Returns the unmarked sources of a move whose targets are sensitive, by the rule of
 * `client/planning/former_names.py`.
 * @param {Step[]} steps
 * @param {(key: string) => boolean} isSensitive
 */
export function formerNames(steps, isSensitive) {
  const sources = steps.filter(({ isMoved, after }) => isMoved && !after);
  const targets = steps.filter(({ isMoved, after }) => isMoved && after);
  const values = new Set(targets.filter(({ key }) => isSensitive(key)).map((t) => t.after?.Value));
  // A move keeps the order of its keys. If the halves differ in size, the values tell.
  const found = sources.filter(({ before }, at) =>
    sources.length === targets.length ? isSensitive(targets[at].key) : values.has(before?.Value),
  );
  const keys = found.map(({ key }) => key).filter((key) => !isSensitive(key));
  if (keys.length <= SINGLE_MARKS_MAX || found.length < sources.length) return keys;
  let folder = keys[0].replace(/[^/]*$/, "");
  while (!keys.at(-1)?.startsWith(folder)) folder = folder.replace(/[^/]*\/$/, "");
  return folder ? [folder] : keys;
}

/** @param {string[]} names */
export async function addMarks(names) {
  for (const name of names) await apiRequest("PUT", routePath("v1/sensitive", name));
}
