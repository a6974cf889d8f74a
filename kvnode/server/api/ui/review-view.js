// @ts-check
// Draws the dialog of a `Review`.

import { diffTable } from "./diff.js";
import { $, button, counted, Disclosure, element, make, redraw } from "./dom.js";
import { asContent, decodeBase64 } from "./encoding.js";
import { badge } from "./page.js";
import { useState } from "./preact.min.js";
import { batchesOf, describeEffect } from "./restore.js";
import { isOpen } from "./undo-plan.js";

/** @import { Review } from "./review.js" */
/** @import { Skipped, Step } from "./undo-plan.js" */
/** @import { Entry } from "./writes.js" */

const PAGE_KEYS = 50;
const EXPANDED_KEYS_MAX = 3;
const NAMES_MAX = 5000;
const VERBS = { reading: "Read", checking: "Checking", writing: "Written" };

/** @param {Entry | null} entry */
const contentOf = (entry) =>
  entry && { ...asContent(decodeBase64(entry.Value)), flags: entry.Flags, ttl: entry.TTL };

/**
 * @param {string} caption
 * @param {Entry | null} before
 * @param {Entry | null} after
 * @param {boolean} isMasked
 */
function comparison(caption, before, after, isMasked) {
  /** @param {string} text */
  const note = (text) => make("p", { className: "quiet small" }, text);
  if (!before && !after) return [];
  const missing = before?.Missing ?? after?.Missing;
  if (missing === "purged") return [note("A value was erased from the history.")];
  if (missing === "replaced") return [note("The key has changed again during this review.")];
  if (missing) return [note("A value is no longer in the history.")];
  return [note(caption), diffTable(contentOf(before), contentOf(after), isMasked)];
}

/** @param {Step} step */
function effectLabel({ before, after }) {
  if (!after) return make("span", { className: "kind critical" }, "deleted");
  if (!before) return make("span", { className: "kind passing" }, "created");
  return make("span", { className: "kind accent" }, "changed");
}

/** @param {Step} step */
function stateLabel({ isDone, skip, isExpired, isConflict }) {
  if (isDone) return make("span", { className: "quiet small" }, "already as it was");
  if (skip) return make("span", { className: "quiet small" }, `skipped: ${skip}`);
  if (isExpired) return badge("warning", "expired");
  return isConflict ? badge("warning", "changed again") : "";
}

/** @param {{ step: Step, startsOpen: boolean, isSensitive: boolean }} properties */
function KeyRow({ step, startsOpen, isSensitive }) {
  const [isMasked, setMasked] = useState(isSensitive);
  const summary = [effectLabel(step), make("code", {}, step.key), stateLabel(step)];
  const content = () => [
    comparison(step.isConflict ? "This write" : "", step.before, step.after, isMasked),
    step.isConflict && comparison("Since then", step.after, step.current, isMasked),
    isMasked && button("Reveal", () => setMasked(false), "", `Reveal the values of ${step.key}`),
  ];
  return make(Disclosure, { summary, content, startsOpen });
}

/**
 * Returns a sort key that lists the keys that need attention first.
 * @param {Step} step
 */
function rankOf({ isConflict, skip, isDone }) {
  if (isConflict) return 0;
  if (skip) return 1;
  return isDone ? 3 : 2;
}

/** @param {Pick<Review, "steps" | "isSensitive">} properties */
function KeyList({ steps, isSensitive }) {
  const [count, setCount] = useState(PAGE_KEYS);
  const startsOpen = steps.length <= EXPANDED_KEYS_MAX;
  const rows = [...steps]
    .sort((one, other) => rankOf(one) - rankOf(other))
    .slice(0, count)
    .map((step) =>
      make(KeyRow, { key: step.key, step, startsOpen, isSensitive: isSensitive(step.key) }),
    );
  const label = `Show more (${(steps.length - count).toLocaleString()} hidden)`;
  return [rows, steps.length > count && button(label, () => setCount(count + PAGE_KEYS))];
}

/**
 * Lists the keys. Other steps start a new list, in which nothing is expanded or revealed.
 * @param {Pick<Review, "steps" | "isSensitive">} review
 */
export const drawKeys = ({ steps, isSensitive }) =>
  redraw($("review-keys"), make(KeyList, { key: steps, steps, isSensitive }));

/** @param {Skipped[]} skipped */
function drawSkipped(skipped) {
  const lines = skipped.slice(0, NAMES_MAX).map(({ key, skip }) => `${key}: ${skip}`);
  if (skipped.length > NAMES_MAX) lines.push("…");
  $("review-skipped").hidden = !skipped.length;
  $("review-skipped-title").textContent = `Skipped: ${counted(skipped.length, "key")}`;
  $("review-skipped-keys").textContent = lines.join("\n");
}

/** @param {Review} review */
function drawChoices({ steps, plan, choices, acceptsSplitMove }) {
  $("review-conflicts").hidden = !plan.conflicts.length;
  $("review-conflicts-title").textContent =
    `${counted(plan.conflicts.length, "key")} changed again after this write. ` +
    "Nothing is written until you choose.";
  for (const option of $("review-conflicts").querySelectorAll("input")) {
    option.checked = option.value === choices.onConflict;
  }
  const expired = steps.filter((step) => step.isExpired && isOpen(step)).length;
  $("review-expired").hidden = !expired;
  $("review-expired-text").textContent = `Revive ${counted(expired, "key")} whose TTL expired`;
  element("review-revive", HTMLInputElement).checked = choices.revivesExpired;
  $("review-split").hidden = !(plan.splitsMove || plan.isPartial);
  element("review-accept-split", HTMLInputElement).checked = acceptsSplitMove;
}

/** @param {Review} review */
function statusOf({ progress, outcome, plan, limits, needsChoice, problem }) {
  if (progress) {
    const { phase, done, total } = progress;
    return `${VERBS[phase]} ${done.toLocaleString()} of ${counted(total, "key")}…`;
  }
  if (outcome?.effect.left) return `Stopped with ${counted(outcome.effect.left, "key")} left.`;
  if (outcome || needsChoice) return "";
  if (!plan.writes.length) return problem ? "" : "There is nothing to write.";
  const deletes = plan.writes.filter(({ before }) => !before).length;
  const restores = plan.writes.length - deletes;
  const parts = [
    restores && `restore ${counted(restores, "key")}`,
    deletes && `delete ${counted(deletes, "key")}`,
  ];
  const batches = batchesOf(plan.writes, limits).length;
  const manner = batches > 1 ? `, in ${batches.toLocaleString()} separate writes` : "";
  return `This will ${parts.filter(Boolean).join(" and ")}${manner}.`;
}

/**
 * Draws everything except the list of keys.
 * @param {Review} review
 */
export function drawReview(review) {
  const { write, plan, progress, outcome } = review;
  const isFinished = outcome?.effect.left === 0;
  const caveat = review.mayHideKeys
    ? "Keys that your token may not read are neither shown nor undone."
    : "";
  $("review-title").textContent = `Write ${write.index}`;
  $("review-text").textContent = `${write.description}\n${caveat}`.trim();
  $("review-problem").textContent = review.problem;
  $("review-status").textContent = statusOf(review);
  $("review-result").textContent = outcome ? describeEffect(outcome.effect) : "";
  $("review-result").className =
    `callout ${isFinished && !outcome.skipped.length ? "passing" : "warning"}`;

  const choices = element("review-choices", HTMLFieldSetElement);
  choices.hidden = isFinished;
  choices.disabled = progress !== null;
  drawChoices(review);
  drawSkipped((outcome ?? plan).skipped);
  element("review-skipped", HTMLDetailsElement).open = outcome !== null;

  const bar = element("review-progress", HTMLProgressElement);
  bar.hidden = !progress;
  bar.max = progress?.total || 1;
  bar.value = progress?.done ?? 0;

  const submit = element("review-do", HTMLButtonElement);
  submit.textContent = outcome ? "Continue" : "Undo";
  submit.hidden = isFinished;
  submit.disabled = isFinished || progress !== null || review.needsChoice || !plan.writes.length;
  $("review-close").textContent = review.isWriting ? "Stop" : "Close";
}
