// The undo stack for deletes. The latest delete is offered until it is undone or dismissed, or until its key is
// recreated.

import { $, changed, toast } from "./dom.js";
import { asBytes, encodeBase64 } from "./encoding.js";
import { keepCurrent } from "./freshness.js";
import { applySteps, describeEffect, readLimits, readUndo } from "./restore.js";
import { Review } from "./review.js";
import { CHANGED_AGAIN, planUndo, stepOf } from "./undo-plan.js";

const OFFERS_MAX = 10; // each can be as large as the limits in `folder.js` allow

const offers = []; // { text, verb, deletion }

function draw() {
  const offer = offers.at(-1);
  $("undo").hidden = !offer;
  if (!offer) return;
  $("undo-text").textContent = offer.text + (offers.length > 1 ? ` (+${offers.length - 1})` : "");
  $("undo-text").title = offers.map(({ text }) => text).reverse().join("\n");
  $("undo-do").textContent = offer.verb;
}

// Offers to undo the `deletion` of the key or folder `name`. It has the `index` of the delete if that is known,
// and a copy of the `entries` or else their `count`. `show` is called after the restore.
export function offerUndo(text, deletion, verb = "Undo") {
  offers.push({ text, verb, deletion });
  if (offers.length > OFFERS_MAX) offers.shift();
  draw();
}

// Removes the offers that would restore only this key, because it has been recreated.
export function forgetUndo(key) {
  const useful = offers.filter(({ deletion }) => deletion.entries?.some(({ name }) => name !== key) ?? true);
  offers.splice(0, offers.length, ...useful);
  draw();
}

// Returns the step that restores an entry of `readKey` or `readPage`.
export const stepFromCopy = (entry) => stepOf({
  Key: entry.name, New: null, Old: { Value: encodeBase64(asBytes(entry)), Flags: entry.flags, TTL: entry.ttl, Session: entry.session },
});

// Returns the steps from the history, which knows of erased values, or from the copy if the history lacks them.
async function stepsOf({ name, index, entries }) {
  try {
    const steps = index ? (await readUndo(name, index)).steps : [];
    if (steps.length) return steps;
  } catch (error) {
    if (![403, 410].includes(error.status)) throw error;
  }
  return entries.map(stepFromCopy);
}

// Restores deleted entries, skipping keys that have been recreated since.
async function restore(deletion) {
  const { name, entries, show } = deletion;
  try {
    const steps = await stepsOf(deletion);
    const plan = planUndo(steps, { onConflict: "keep", revivesExpired: false });
    const effect = await applySteps(plan.writes, await readLimits(), { skipsRaces: true });
    const skipped = [...plan.skipped, ...effect.raced.map(({ key }) => ({ key, skip: CHANGED_AGAIN }))];
    if (effect.restored) show();
    if (effect.problem) throw new Error(`${effect.restored ? describeEffect(effect) : ""} ${effect.problem}`.trim());
    toast(effect.restored && steps.length === 1 && entries[0]?.name === name ? `Restored ${name}.` : describeEffect(effect, skipped), skipped.length > 0);
  } catch (error) {
    offerUndo(`Could not restore ${name}. ${error.message}`, deletion, "Try again");
  }
  changed();
}

function dismiss() {
  offers.length = 0;
  draw();
}

export function startUndo() {
  $("undo-do").addEventListener("click", () => {
    const { text, deletion } = offers.pop();
    draw();
    if (deletion.entries) restore(deletion);
    else new Review({ prefix: deletion.name, index: deletion.index, keys: deletion.count, description: text }).open();
  });
  $("undo-close").addEventListener("click", dismiss);
  keepCurrent({ forget: (isNewUser) => isNewUser && dismiss() });
}
