// Deletions that can be taken back. The newest is offered, and stays until it is used or dismissed, or until
// its key exists again; then the one before it is offered.

import { writeKey } from "./api.js";
import { $, counted, toast } from "./dom.js";

const OFFERS_MAX = 10; // each may hold as much as `folder.js` allows
const WRITES_AT_A_TIME = 4;

const offers = []; // { text, verb, name, entries, show }
let restoring = 0; // deletions that are being taken back

function draw() {
  const offer = offers.at(-1);
  $("undo").hidden = !offer;
  if (!offer) return;
  $("undo-text").textContent = offer.text + (offers.length > 1 ? ` (+${offers.length - 1})` : "");
  $("undo-text").title = offers.map(({ text }) => text).reverse().join("\n");
  $("undo-do").textContent = offer.verb;
}

// `name` is that of the key or folder that was deleted with its `entries`; `show` is called when they are back.
export function offerUndo(text, name, entries, show, verb = "Undo") {
  offers.push({ text, verb, name, entries, show });
  if (offers.length > OFFERS_MAX) offers.shift();
  draw();
}

// This key exists again.
export function forgetUndo(key) {
  const useful = offers.filter(({ entries }) => entries.some(({ name }) => name !== key));
  offers.splice(0, offers.length, ...useful);
  draw();
}

// Keys that exist again by now are left as they are.
async function bringBack({ name, entries, show }) {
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
  const back = isKey ? `${name} is back` : `Brought back ${counted(written, "key")} below ${name}`;
  const notes = [left ? `${left} exist again and were left alone` : "",
    entries.some(({ session }) => session) ? "locks were not taken again" : ""].filter(Boolean);
  if (failed.length) {
    offerUndo(`Not brought back: ${isKey ? name : `${counted(failed.length, "key")} below ${name}`}. ${problem}`,
      name, failed, show, "Try again");
  } else if (isKey && left) toast(`${name} exists again; it was left alone.`, true);
  else toast([back, ...notes].join("; ") + ".");
  if (written) show();
}

export function startUndo() {
  $("undo-do").addEventListener("click", () => {
    const offer = offers.pop();
    draw();
    bringBack(offer);
  });
  $("undo-close").addEventListener("click", () => {
    offers.length = 0;
    draw();
  });
  window.addEventListener("beforeunload", (event) => { if (restoring) event.preventDefault(); });
}
