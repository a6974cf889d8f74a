// @ts-check
// Keeps the data on the screen current. Every module that holds data registers as a source, which
// gives that data an age and an owner:
//
// - Age: while a source cannot be read, a notice states since when, and nothing looks healthy.
// - Owner: data belongs to the token, and to the rights, with which it was read. When either
//   changes, every source forgets its data.

import { $ } from "./dom.js";

/**
 * @typedef {object} Source
 * @property {() => unknown} [load] Reads the data again, bypassing any cache.
 * @property {(hasFailed: boolean) => unknown} [poll] Updates the data periodically.
 * @property {() => number} [intervalMs] The pause between two polls.
 * @property {(isNewUser: boolean) => void} [forget] Removes the data from the screen and from
 *   memory. `isNewUser` is false if only the rights of the token have changed.
 */

export const POLL_MS = 5000;
/** A poll that takes longer makes its data out of date. */
const OVERDUE_MS = 8000;

/** @type {Map<Source, number>} The time at which each source was last read. */
const sources = new Map();
/** @type {Map<Source, string>} The reason why a source is out of date. */
const failures = new Map();

const isShown = () => !$("console").hidden;

function drawAge() {
  $("console").classList.toggle("outdated", failures.size > 0);
  $("outdated").hidden = !failures.size;
  const [reason] = failures.values();
  const since = new Date(Math.min(...[...failures.keys()].map((each) => sources.get(each) ?? 0)));
  const text = reason ? `Out of date since ${since.toLocaleTimeString()}. ${reason}` : "";
  // Screen readers announce every write.
  if ($("outdated").textContent !== text) $("outdated").textContent = text;
}

/**
 * @param {Source} source
 * @param {string} reason
 */
function markOutdated(source, reason) {
  failures.set(source, reason);
  drawAge();
}

/**
 * @param {Source} source
 * @param {Source["load"]} read
 */
async function track(source, read) {
  try {
    await read?.();
    sources.set(source, Date.now());
    failures.delete(source);
    drawAge();
  } catch (error) {
    markOutdated(source, error instanceof Error ? error.message : String(error));
  }
}

/**
 * Polls a source while the page is visible, or repeats its failed load. Polls never overlap.
 * @param {Source} source
 */
async function keepPolling(source) {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, source.intervalMs?.() ?? POLL_MS));
    if (document.hidden || !isShown()) continue;
    const overdue = setTimeout(markOutdated, OVERDUE_MS, source, "The node does not respond.");
    const { load, poll } = source;
    const hasFailed = failures.has(source);
    await track(source, () => (poll ? poll(hasFailed) : hasFailed && load?.()));
    clearTimeout(overdue);
  }
}

/**
 * Registers a source, and returns a function that loads only this one.
 * @param {Source} source
 */
export function keepCurrent(source) {
  sources.set(source, Date.now());
  keepPolling(source);
  return () => track(source, source.load);
}

/** Reads everything on the screen again. */
export async function renew() {
  if (isShown()) await Promise.all([...sources.keys()].map((each) => track(each, each.load)));
}

/**
 * Removes all data, because its owner has changed.
 * @param {boolean} isNewUser
 */
export function forgetAll(isNewUser) {
  for (const source of sources.keys()) source.forget?.(isNewUser);
  failures.clear();
  drawAge();
}
