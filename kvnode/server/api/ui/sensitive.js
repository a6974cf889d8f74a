// @ts-check
// Decides which values are masked, by the rule of `kvnode/common/sensitive.py`.

import { getJson } from "./api.js";

export const MASK = "(sensitive)";

/**
 * Returns a function that tells whether a key is sensitive. All are if the marks cannot be read.
 * Call it after reading the values, because a copy gets its mark together with its value.
 * With `orBelow`, a folder also counts if it contains a marked name.
 * @returns {Promise<(key: string, orBelow?: boolean) => boolean>}
 */
export async function readMarks() {
  /** @type {string[] | null} */
  const names = await getJson("../v1/sensitive", undefined, undefined).catch(() => null);
  /** @param {string} name */
  const folderOf = (name) => (name.endsWith("/") ? name : `${name}/`);
  return (key, orBelow = false) =>
    names?.some(
      (name) => key === name || key.startsWith(folderOf(name)) || (orBelow && name.startsWith(key)),
    ) ?? true;
}
