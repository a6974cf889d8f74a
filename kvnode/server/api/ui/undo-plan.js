// @ts-check
// Decides what an undo may write, and in which order. This module does no I/O.
//
// The Python client has the same rules in `client/differences.py`. `ui/test_undo_rules.py`
// runs one table of cases through both, so add a case there for each new rule.

/** @import { Change, Entry } from "./writes.js" */

/**
 * The reversal of one key's change. An entry is null if the key does not exist.
 * @typedef {object} Step
 * @property {string} key
 * @property {Entry | null} before The entry to restore.
 * @property {Entry | null} after The entry that the write left.
 * @property {Entry | null} current
 * @property {boolean} isDone The key already is as it was.
 * @property {boolean} isConflict The key has changed again.
 * @property {boolean} isExpired The key is gone because its TTL expired.
 * @property {boolean} isMoved The key is a source or a target of a move.
 * @property {string} skip The reason why the key must not be written, or empty.
 */

/**
 * @typedef {object} Choices
 * @property {"" | "keep" | "overwrite"} onConflict Empty until the user has chosen.
 * @property {boolean} revivesExpired
 */

/** @typedef {Pick<Step, "key" | "skip">} Skipped */

/**
 * @typedef {object} Plan
 * @property {Step[]} writes Deletes come last, so that an interruption loses no value.
 * @property {Step[]} conflicts The steps to which `onConflict` applies.
 * @property {Skipped[]} skipped
 * @property {boolean} splitsMove Only one half of a move is undone, which may leave neither copy.
 * @property {boolean} isPartial Keys are replaced or deleted, but the history lacks a value.
 */

/** The flags with which Consul's clients mark the keys of locks and semaphores. */
const LOCK_FLAGS = ["3304740253564472344", "16210313421097356768"];
export const CHANGED_AGAIN = "it was changed again";

/**
 * @param {Entry | null} one
 * @param {Entry | null} other
 */
function isSame(one, other) {
  if (!one || !other) return one === other;
  if (one.Missing || other.Missing) return false;
  return one.Value === other.Value && one.Flags === other.Flags && one.TTL === other.TTL;
}

/**
 * Whether a key records a run of `kvnode lock --once-per`, by the rule of `client/run_markers.py`.
 * @param {string} key
 * @param {string | undefined} ttl
 * @param {() => string} readValue
 */
export function isRunMarker(key, ttl, readValue) {
  if (key.split("/").at(-1) !== ".last-run") return false;
  return Boolean(ttl) || /^on \S* at \d{4}-\d\d-\d\d \d\d:\d\d:\d\d /.test(readValue());
}

/**
 * @param {string} key
 * @param {Entry | null} entry
 */
function belongsToLock(key, entry) {
  if (LOCK_FLAGS.includes(entry?.Flags ?? "")) return true;
  if (isRunMarker(key, entry?.TTL, () => atob(entry?.Value ?? ""))) return true;
  // The recipe for semaphores in Consul's documentation sets no flags.
  return key.endsWith("/.lock") && /"holders"/i.test(atob(entry?.Value ?? ""));
}

/**
 * @param {string} key
 * @param {Entry | null} before
 * @param {Entry | null} current
 */
function reasonToSkip(key, before, current) {
  if (before?.Missing === "purged") return "its value was erased";
  if (before?.Missing) return "its value is no longer in the history";
  if (current?.Session) return "a session holds it";
  if (belongsToLock(key, before) || belongsToLock(key, current)) {
    return "it belongs to a lock or semaphore";
  }
  if (before?.Session) return "a session held it";
  // The node lists invalid UTF-8 as U+FFFD.
  return key.includes("\ufffd") ? "its name cannot be written from a browser" : "";
}

/**
 * Returns the step that reverts a change.
 * @param {Change} change
 * @returns {Step}
 */
export function stepOf(change) {
  const { Key: key, Old: before, New: after, Current: current = after } = change;
  const isDone = isSame(before, current) && !before?.Session && !current?.Session;
  const skip = isDone ? "" : reasonToSkip(key, before, current);
  // Renewing a TTL keeps the index, and is not a change. Nor is a later write that was undone.
  const isRenewed = current !== null && current.ModifyIndex === after?.ModifyIndex;
  const isIntact = !("Current" in change) || isRenewed || isSame(after, current);
  const isConflict = !isDone && !skip && !isIntact;
  const isExpired = change.By === "expire" && !isConflict;
  return {
    key,
    before,
    after,
    current,
    isDone,
    skip,
    isConflict,
    isExpired,
    isMoved: change.By === "move",
  };
}

/**
 * Whether a step is necessary and permitted.
 * @param {Step} step
 */
export const isOpen = (step) => !step.isDone && !step.skip;

/**
 * @param {Step[]} moved
 * @param {Set<string>} skippedKeys
 */
function isSplit(moved, skippedKeys) {
  const sources = moved.filter(({ after }) => !after);
  const targets = moved.filter(({ after }) => after);
  const created = targets.filter(({ before }) => !before);
  // Counting also works if ACLs hide the other half: a whole move removes a key for each one that
  // it creates, and writes a key for each one that it removes.
  if (sources.length < Math.max(1, created.length) || sources.length > targets.length) return true;
  // A skipped target leaves two copies, which is harmless. A skipped source would leave none.
  /** @param {Step} step */
  const isSkipped = ({ key }) => skippedKeys.has(key);
  if (sources.length < targets.length) return sources.some(isSkipped);
  // A move keeps the order of its keys, so each source has its target at the same position.
  return sources.some((source, at) => isSkipped(source) && !isSkipped(targets[at]));
}

/**
 * Plans the undo of one write.
 * @param {Step[]} steps
 * @param {Choices} choices
 * @returns {Plan}
 */
export function planUndo(steps, { onConflict, revivesExpired }) {
  /** @type {Plan} */
  const plan = { writes: [], conflicts: [], skipped: [], splitsMove: false, isPartial: false };
  for (const step of steps.filter(({ isDone }) => !isDone)) {
    const { key } = step;
    if (step.skip) plan.skipped.push(step);
    else if (step.isExpired && !revivesExpired) plan.skipped.push({ key, skip: "its TTL expired" });
    else if (!step.isConflict) plan.writes.push(step);
    else {
      plan.conflicts.push(step);
      if (onConflict === "overwrite") plan.writes.push(step);
      if (onConflict === "keep") plan.skipped.push({ key, skip: CHANGED_AGAIN });
    }
  }
  plan.writes.sort((one, other) => Number(!one.before) - Number(!other.before));
  if (plan.writes.some(({ isMoved }) => isMoved)) {
    const moved = steps.filter(({ isMoved }) => isMoved);
    plan.splitsMove = isSplit(moved, new Set(plan.skipped.map(({ key }) => key)));
  }
  const isLost = steps.some(
    ({ key, before, current }) =>
      before?.Missing && !current?.Session && !belongsToLock(key, current),
  );
  plan.isPartial = isLost && plan.writes.some(({ current }) => current);
  return plan;
}
