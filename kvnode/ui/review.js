// The dialog that shows the changes of a write, or deleted keys, and reverts them. See `restore.js` for steps.

import { diffTable } from "./diff.js";
import { $, changed, counted, make } from "./dom.js";
import { asContent, decodeBase64 } from "./encoding.js";
import { badge } from "./page.js";
import { may } from "./permissions.js";
import { applySteps, batchesOf, describeEffect, isOpen, readLimits, readUndo } from "./restore.js";

const PAGE_KEYS = 50;
const EXPANDED_KEYS_MAX = 3;
const NAMES_MAX = 5000;

let task = null; // see `review`; also has `steps`, `limits`, `shown`, `abort`, and `isWriting` while keys are written

const contentOf = (entry) => entry && { ...asContent(decodeBase64(entry.Value)), flags: entry.Flags, ttl: entry.TTL };
const selected = () => task.steps.filter(({ write = 0 }) => write >= Number($("review-scope").value));
const choice = () => $("review-form").elements.conflicts.value;
const toWrite = (steps) => steps.filter((step) => isOpen(step) && (!step.isConflict || choice() === "overwrite"));

function comparison(caption, before, after) {
  if (!before && !after) return [];
  const missing = before?.Missing ?? after?.Missing;
  const gone = missing === "purged" ? "A value was erased from the history." : "A value is no longer in the history.";
  return [make("p", { className: "quiet small" }, missing ? gone : caption), missing ? "" : diffTable(contentOf(before), contentOf(after))];
}

function keyRow(step, isExpanded) {
  const { key, before, after, current } = step;
  const [level, kind] = !after ? ["critical", "deleted"] : before ? ["accent", "changed"] : ["passing", "created"];
  const state = step.isConflict ? badge("warning", "changed again") : make("span", { className: "quiet small" }, step.isDone ? "already as it was" : step.skip && `skipped: ${step.skip}`);
  const row = make("details", { open: isExpanded }, make("summary", {}, make("span", { className: `kind ${level}` }, kind), make("code", {}, key), state));
  row.addEventListener("toggle", () => row.append(
    ...comparison(step.isConflict ? "This write" : "", before, after),
    ...step.isConflict ? comparison("Since then", after, current) : [],
  ), { once: true });
  return row;
}

function drawKeys() {
  const rank = (step) => (step.isConflict ? 0 : step.skip ? 1 : step.isDone ? 3 : 2);
  const steps = selected().sort((a, b) => rank(a) - rank(b));
  const [drawn, hidden] = [$("review-keys").children.length, steps.length - task.shown];
  $("review-keys").append(...steps.slice(drawn, task.shown).map((step) => keyRow(step, steps.length <= EXPANDED_KEYS_MAX)));
  $("review-more").hidden = hidden <= 0;
  $("review-more").textContent = `Show more (${hidden.toLocaleString()} hidden)`;
}

function drawSkipped(skipped) {
  $("review-skipped").hidden = !skipped.length;
  $("review-skipped-title").textContent = `Skipped: ${counted(skipped.length, "key")}`;
  $("review-skipped-keys").textContent = skipped.slice(0, NAMES_MAX).map(({ key, skip }) => `${key}: ${skip}`).join("\n")
    + (skipped.length > NAMES_MAX ? "\n…" : "");
}

function drawPlan() {
  const steps = selected();
  const [conflicts, written] = [steps.filter(({ isConflict }) => isConflict).length, toWrite(steps)];
  const [deletes, batches] = [written.filter(({ before }) => !before).length, batchesOf(written, task.limits).length];
  const parts = [written.length > deletes && `restore ${counted(written.length - deletes, "key")}`, deletes && `delete ${counted(deletes, "key")}`];
  const isUndecided = conflicts > 0 && !choice();
  $("review-conflicts").hidden = !conflicts;
  $("review-conflicts-title").textContent = `${counted(conflicts, "key")} changed again after this write. Nothing is written until you choose.`;
  $("review-status").textContent = isUndecided ? "" : !written.length ? "There is nothing to write."
    : `This will ${parts.filter(Boolean).join(" and ")}${batches > 1 ? `, in ${batches.toLocaleString()} separate writes` : ""}.`;
  $("review-do").disabled = isUndecided || !written.length;
  drawSkipped(steps.filter(({ skip }) => skip));
}

function draw(steps = task.steps) {
  Object.assign(task, { steps, shown: PAGE_KEYS });
  $("review-keys").replaceChildren();
  for (const option of $("review-form").elements.conflicts) option.checked = false;
  drawKeys();
  drawPlan();
}

// Shows the progress of work, during which the choices are locked. Without arguments, the work has ended.
function drawProgress(verb, done, total) {
  $("review-progress").hidden = !verb;
  $("review-choices").disabled = Boolean(verb);
  $("review-close").textContent = task.isWriting ? "Stop" : "Close";
  if (!verb) return;
  $("review-do").disabled = true;
  Object.assign($("review-progress"), { max: Math.max(total, 1), value: done });
  $("review-status").textContent = `${verb} ${done.toLocaleString()} of ${counted(Math.max(done, total), "key")}…`;
}

// Returns the steps, which it reads unless they are `known`. Returns null after a failure, or if the dialog was closed.
async function read(verb, known) {
  const mine = task;
  const { signal } = mine.abort = new AbortController();
  const progress = (done) => { if (!signal.aborted) drawProgress(verb, done, mine.total); };
  progress(0);
  try {
    const [steps, limits] = await Promise.all([known ?? mine.read({ progress, signal }), readLimits()]);
    mine.limits = limits;
    return signal.aborted ? null : steps;
  } catch (error) {
    if (!signal.aborted) {
      $("review-status").textContent = "";
      $("review-problem").textContent = error.status === 410 ? "The history no longer has this write." : error.message;
      $("review-do").disabled = !mine.steps.length;
    }
    return null;
  } finally {
    if (!signal.aborted) drawProgress();
  }
}

// Reads the steps again, because a key may have been changed, locked or erased during the review. Returns
// whether the user has seen all that would be written.
async function isCurrent() {
  const stateOf = ({ write, current }) => `${write} ${current?.ModifyIndex}`;
  const reviewed = new Map(task.steps.filter(isOpen).map((step) => [step.key, stateOf(step)]));
  const steps = await read("Checking");
  if (!steps) return false;
  task.steps = steps;
  if (selected().every((step) => !isOpen(step) || reviewed.get(step.key) === stateOf(step))) return true;
  draw();
  $("review-problem").textContent = "Another client has changed some of these keys in the meantime. Nothing was written.";
  return false;
}

async function submit(event) {
  event.preventDefault();
  $("review-problem").textContent = $("review-result").textContent = "";
  if (!await isCurrent()) return;
  const [steps, { signal }] = [selected(), task.abort];
  const written = toWrite(steps);
  const progress = (done) => drawProgress("Written", done, written.length);
  task.isWriting = true;
  progress(0);
  const effect = await applySteps(written, task.limits, { skipsRaces: task.keepsLater || choice() === "keep", progress, signal });
  task.isWriting = false;
  drawProgress();
  const kept = [...choice() === "keep" ? steps.filter(({ isConflict }) => isConflict) : [], ...effect.raced];
  const skipped = [...steps.filter(({ skip }) => skip), ...kept.map(({ key }) => ({ key, skip: "it was changed again" }))];
  drawSkipped(skipped);
  $("review-skipped").open = true;
  $("review-result").textContent = describeEffect(effect);
  $("review-result").className = `callout ${effect.left || skipped.length ? "warning" : "passing"}`;
  $("review-problem").textContent = effect.problem;
  $("review-status").textContent = effect.left ? `Stopped with ${counted(effect.left, "key")} left.` : "";
  $("review-do").textContent = "Continue";
  $("review-do").disabled = $("review-do").hidden = !effect.left;
  $("review-choices").hidden = !effect.left;
  if (!effect.left) $("review-close").focus();
  task.done?.();
  changed();
}

// Opens the dialog. `read({ progress, signal })` returns the steps, of which there are about `total`; `steps`
// may already have them. `scopes` are options that select the steps from a `write` on. With `keepsLater`, a key
// that changes concurrently is skipped. `done` is called after writing.
export async function review({ title, text, verb, scopes = [], steps, ...work }) {
  task = { ...work, steps: [], shown: 0 };
  $("review-title").textContent = title;
  $("review-text").textContent = text;
  $("review-do").textContent = verb;
  $("review-do").hidden = $("review-choices").hidden = $("review-skipped").open = false;
  $("review-problem").textContent = $("review-result").textContent = "";
  $("review-scope").replaceChildren(...scopes);
  $("review-scope-field").hidden = scopes.length < 2;
  draw([]);
  drawProgress();
  $("review-box").showModal();
  const found = await read("Read", steps);
  if (found) draw(found);
}

// Shows a write that was listed under a prefix, and offers to undo it. Its changes elsewhere are included if
// the token may list them, because undoing half of a move would delete the keys.
export function reviewWrite(prefix, index, total, facts) {
  const readAll = (options) => readUndo("", index, options).catch((error) => {
    if (error.status !== 403) throw error;
    return readUndo(prefix, index, options);
  });
  const text = [facts, may.readAllKeys ? "" : "Keys that your token may not read are neither shown nor undone."].filter(Boolean).join("\n");
  review({ title: `Write ${index}`, text, verb: "Undo", total, read: readAll });
}

// While keys are being written, the dialog stays open to report the effect.
function stop(event) {
  task.abort?.abort();
  if (task.isWriting) event.preventDefault();
  else $("review-box").close();
}

export function startReview() {
  $("review-form").addEventListener("submit", submit);
  $("review-conflicts").addEventListener("change", drawPlan);
  $("review-scope").addEventListener("change", () => draw());
  $("review-more").addEventListener("click", () => { task.shown += PAGE_KEYS; drawKeys(); });
  $("review-close").addEventListener("click", stop);
  $("review-box").addEventListener("cancel", stop);
  // A browser closes the dialog on a second Escape, but the writes in progress still have to be reported.
  $("review-box").addEventListener("close", () => { if (task.isWriting) $("review-box").showModal(); });
}
