// @ts-check
// The dialog that shows the changes of a write, and undoes them. `review-view.js` draws it.

import { $, changed, element } from "./dom.js";
import { keepCurrent } from "./freshness.js";
import { may } from "./permissions.js";
import { applySteps, readLimits, readUndo } from "./restore.js";
import { drawKeys, drawReview } from "./review-view.js";
import { addMarks, coverageOf, formerNames, readMarks } from "./sensitive.js";
import { CHANGED_AGAIN, isOpen, planUndo, stepOf } from "./undo-plan.js";
import { failureOf, pagesOfChanges, readReach } from "./writes.js";

/** @import { Effect, ReadOptions } from "./restore.js" */
/** @import { Choices, Skipped, Step } from "./undo-plan.js" */

/**
 * @typedef {object} ReviewedWrite
 * @property {number} index
 * @property {string} prefix The prefix under which the write was listed.
 * @property {number} keys The number of its keys under that prefix.
 * @property {string} description
 * @property {() => void} [onWritten] Called after keys were written.
 */

const TRIMMED = "The history no longer has this write.";

/** @type {Review | null} */
let opened = null;
keepCurrent({ load: () => opened?.dropErased(), poll: () => opened?.dropErased() });

/**
 * Removes the values of a step that a later read no longer returns. The step keeps the index that
 * the user has reviewed, so a concurrent change still stops the undo.
 * @param {Step} step
 * @param {Step} later
 * @returns {boolean} Whether the step has changed.
 */
function dropValues(step, later) {
  const { before, after, current } = step;
  if (later.before?.Missing && !before?.Missing) Object.assign(step, later);
  else if (later.after?.Missing && !after?.Missing) step.after = later.after;
  // The changes of this write do not show whether a value that followed it was erased.
  if (step.current?.Value && step.current.ModifyIndex !== later.current?.ModifyIndex) {
    step.current = { ...step.current, Value: null, Missing: "replaced" };
  }
  return step.before !== before || step.after !== after || step.current !== current;
}

/** One use of the dialog. All state is here; the elements only display it. */
export class Review {
  /** @type {Step[]} */
  steps = [];
  /** @type {Choices} */
  choices = { onConflict: "", revivesExpired: false };
  acceptsSplitMove = false;
  /** Read together with the steps. */
  limits = { Keys: 0, Bytes: 0 };
  /** @type {{ phase: "reading" | "checking" | "writing", done: number, total: number } | null} */
  progress = null;
  /** @type {{ effect: Effect, skipped: Skipped[] } | null} */
  outcome = null;
  problem = "";
  plan = planUndo(this.steps, this.choices);
  mayHideKeys = false;
  /** @type {(key: string) => boolean} Read after the steps. */
  isSensitive = () => true;

  /** @type {string[]} The marks that keys inherit before they are moved back. */
  #inherited = [];
  /** @type {Step[]} The steps on the screen. `steps` is newer after a click on Undo. */
  #listed = [];
  /** The prefix under which the steps were read. */
  #prefix = "";
  /** The store's index before the listed steps were last checked for erased values. */
  #checkedAt = 0;
  #dialog = element("review-box", HTMLDialogElement);
  /** Aborts the current reads or writes. */
  #work = new AbortController();

  /** @param {ReviewedWrite} write */
  constructor(write) {
    this.write = write;
  }

  get isWriting() {
    return this.progress?.phase === "writing";
  }

  get needsChoice() {
    const hasOpenConflict = this.plan.conflicts.length > 0 && !this.choices.onConflict;
    const hasDoubt = this.plan.splitsMove || this.plan.isPartial;
    return hasOpenConflict || (hasDoubt && !this.acceptsSplitMove);
  }

  async open() {
    opened = this;
    this.#listen();
    this.#present([]);
    this.#dialog.showModal();
    const steps = await this.#read("reading");
    if (steps) this.#present(steps);
  }

  /** Removes erased values from the dialog. Choices and expanded rows stay. */
  async dropErased() {
    const listed = this.#listed;
    if (!listed.length) return;
    // A purge is a write. The index is read first, so that one during the check is not missed.
    const { Index: index } = await readReach(this.#prefix);
    if (index === this.#checkedAt) return;
    const steps = new Map(listed.map((step) => [step.key, step]));
    const { signal } = new AbortController();
    try {
      for await (const { Changes } of pagesOfChanges(this.#prefix, this.write.index, signal)) {
        if (opened !== this || listed !== this.#listed) return;
        const dropped = Changes.filter((change) => {
          const step = steps.get(change.Key);
          return step && dropValues(step, stepOf(change));
        });
        if (!dropped.length) continue;
        drawKeys({ steps: listed, isSensitive: this.isSensitive });
        this.#replan();
      }
      if (listed === this.#listed) this.#checkedAt = index;
    } catch (error) {
      if (failureOf(error).status !== 410) throw error;
      if (opened !== this || this.progress) return;
      this.problem = TRIMMED;
      this.#present([]);
    }
  }

  /** Replaces the event handlers of the previous review. */
  #listen() {
    $("review-form").onsubmit = (event) => {
      event.preventDefault();
      this.#submit();
    };
    $("review-form").onchange = ({ target }) => {
      if (target instanceof HTMLInputElement) this.#choose(target);
    };
    $("review-close").onclick = (event) => this.#stop(event);
    this.#dialog.oncancel = (event) => this.#stop(event);
    // Navigation or a second Escape closes the dialog, but writes in progress must be reported.
    this.#dialog.onclose = () => {
      if (this.isWriting) this.#dialog.showModal();
      else if (!this.#dialog.open) {
        this.#work.abort();
        this.#present([]);
      }
    };
  }

  /** @param {HTMLInputElement} input */
  #choose({ id, value, checked }) {
    if (id === "review-revive") this.choices.revivesExpired = checked;
    else if (id === "review-accept-split") this.acceptsSplitMove = checked;
    else if (value === "keep" || value === "overwrite") this.choices.onConflict = value;
    this.outcome = null;
    this.#replan();
  }

  /** @param {Event} event */
  #stop(event) {
    this.#work.abort();
    if (this.isWriting) event.preventDefault();
    else this.#dialog.close();
  }

  #replan() {
    this.plan = planUndo(this.steps, this.choices);
    drawReview(this);
  }

  /**
   * Shows new steps. Earlier choices do not apply to them.
   * @param {Step[]} steps
   */
  #present(steps) {
    this.steps = steps;
    this.#listed = steps;
    this.#checkedAt = 0;
    this.choices = { onConflict: "", revivesExpired: false };
    this.acceptsSplitMove = false;
    drawKeys(this);
    this.#replan();
  }

  /**
   * Includes the changes outside the prefix if the token may list them, so that a move is whole.
   * @param {ReadOptions} options
   */
  async #readWholeWrite(options) {
    try {
      return await readUndo("", this.write.index, options);
    } catch (error) {
      if (failureOf(error).status !== 403) throw error;
      this.#prefix = this.write.prefix;
      return readUndo(this.#prefix, this.write.index, options);
    }
  }

  /**
   * Returns the current steps, or null after a failure or if the dialog was closed.
   * @param {"reading" | "checking"} phase
   */
  async #read(phase) {
    this.#work = new AbortController();
    const { signal } = this.#work;
    /** @param {number} done */
    const progress = (done) => {
      this.progress = { phase, done, total: Math.max(done, this.write.keys) };
      if (!signal.aborted) drawReview(this);
    };
    progress(0);
    try {
      const [undo, limits] = await Promise.all([
        this.#readWholeWrite({ progress, signal }),
        readLimits(),
      ]);
      this.limits = limits;
      const isMarked = await readMarks();
      this.#inherited = formerNames(undo.steps, isMarked);
      const inherits = coverageOf(this.#inherited);
      this.isSensitive = (key) => isMarked(key) || inherits(key);
      this.mayHideKeys = !may.readAllKeys && !undo.isWhole;
      return signal.aborted ? null : undo.steps;
    } catch (error) {
      const { status, message } = failureOf(error);
      this.problem = status === 410 ? TRIMMED : message;
      return null;
    } finally {
      this.progress = null;
      if (!signal.aborted) drawReview(this);
    }
  }

  /**
   * Reads the steps again, because a key may have been changed, locked or erased during the review.
   * Returns whether the user has seen and accepted all that would be written.
   */
  async #recheck() {
    /** @param {Step} step */
    const versionOf = ({ current, isConflict }) => `${current?.ModifyIndex} ${isConflict}`;
    const reviewed = new Map(this.steps.filter(isOpen).map((step) => [step.key, versionOf(step)]));
    const steps = await this.#read("checking");
    if (!steps) return false;
    this.steps = steps;
    this.#replan();
    const isSeen = steps.filter(isOpen).every((step) => reviewed.get(step.key) === versionOf(step));
    if (isSeen && !this.needsChoice) return true;
    this.problem =
      "Another client has changed some of these keys in the meantime. Nothing was written.";
    this.#present(steps);
    return false;
  }

  async #submit() {
    this.problem = "";
    this.outcome = null;
    if (!(await this.#recheck())) return;
    const { writes, skipped } = this.plan;
    const isRestored = (/** @type {string} */ name) =>
      writes.some(({ key }) => key.startsWith(name));
    /** @param {number} done */
    const progress = (done) => {
      this.progress = { phase: "writing", done, total: writes.length };
      drawReview(this);
    };
    progress(0);
    try {
      await addMarks(this.#inherited.filter(isRestored));
    } catch (error) {
      this.progress = null;
      this.problem = `A sensitive mark cannot be added: ${failureOf(error).message}`;
      drawReview(this);
      return;
    }
    // Skipping the source of a move, and then deleting its target, would leave neither copy.
    const skipsRaces = this.choices.onConflict === "keep" && !writes.some(({ isMoved }) => isMoved);
    const { signal } = this.#work;
    const effect = await applySteps(writes, this.limits, { skipsRaces, progress, signal });
    const raced = effect.raced.map(({ key }) => ({ key, skip: CHANGED_AGAIN }));
    this.progress = null;
    this.problem = effect.problem;
    this.outcome = { effect, skipped: [...skipped, ...raced] };
    drawReview(this);
    if (!effect.left) $("review-close").focus();
    this.write.onWritten?.();
    changed();
  }
}
