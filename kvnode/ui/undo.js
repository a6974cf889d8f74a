// The undo stack for deletes. The latest delete is offered until it is undone or dismissed, or until its key is
// recreated.

import { writeKey } from "./api.js";
import { $, counted, toast } from "./dom.js";

const OFFERS_MAX = 10; // each can be as large as the limits in `folder.js` allow
const WRITES_AT_A_TIME = 4;

const offers = []; // { text, verb, name, entries, show }
let restoring = 0; // the number of restores in progress

function draw() {
  const offer = offers.at(-1);
  $("undo").hidden = !offer;
  if (!offer) return;
  $("undo-text").textContent = offer.text + (offers.length > 1 ? ` (+${offers.length - 1})` : "");
  $("undo-text").title = offers.map(({ text }) => text).reverse().join("\n");
  $("undo-do").textContent = offer.verb;
}

// Offers to restore the `entries` of the deleted key or folder `name`. `show` is called after the restore.
export function offerUndo(text, name, entries, show, verb = "Undo") {
  offers.push({ text, verb, name, entries, show });
  if (offers.length > OFFERS_MAX) offers.shift();
  draw();
}

// Removes the offers that would restore only this key, because it has been recreated.
export function forgetUndo(key) {
  const useful = offers.filter(({ entries }) => entries.some(({ name }) => name !== key));
  offers.splice(0, offers.length, ...useful);
  draw();
}

// Restores deleted entries, skipping keys that have been recreated since.
async function restore({ name, entries, show }) {
  const [waiting, failed] = [[...entries], []];
  let [written, problem] = [0, ""];
  const work = async () => {
    for (let entry = waiting.pop(); entry; entry = waiting.pop()) {
      try {
        if (await writeKey(entry.name, { ...entry, index: 0, session: "" }, entry)) written += 1;
      } catch (error) {
        failed.push(entry);
        problem = error.message;
      }
    }
  };
  restoring += 1;
  await Promise.all(Array.from({ length: WRITES_AT_A_TIME }, work));
  restoring -= 1;
  const left = entries.length - written - failed.length;
  const isKey = entries.length === 1 && entries[0].name === name;
  const back = isKey ? `Restored ${name}` : `Restored ${counted(written, "key")} under ${name}`;
  const notes = [left ? `skipped ${counted(left, "existing key")}` : "",
    entries.some(({ session }) => session) ? "locks were not reacquired" : ""].filter(Boolean);
  if (failed.length) {
    offerUndo(`Could not restore ${isKey ? name : `${counted(failed.length, "key")} under ${name}`}. ${problem}`,
      name, failed, show, "Try again");
  } else if (isKey && left) toast(`Not restored: ${name} already exists.`, true);
  else toast([back, ...notes].join("; ") + ".");
  if (written) show();
}

export function startUndo() {
  $("undo-do").addEventListener("click", () => {
    const offer = offers.pop();
    draw();
    restore(offer);
  });
  $("undo-close").addEventListener("click", () => {
    offers.length = 0;
    draw();
  });
  window.addEventListener("beforeunload", (event) => { if (restoring) event.preventDefault(); });
}
