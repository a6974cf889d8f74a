// About when something was changed. The log has indexes and no times, but the node remembers some.

import { ask } from "./api.js";
import { make } from "./dom.js";

const SOON_MS = 50; // what is drawn together is asked for together
const INDEXES_MAX = 500; // in one request
const UNITS = [["day", 86_400], ["hour", 3600], ["minute", 60]];

const known = new Map(); // the time of an index; null: the node does not know it
const words = new Intl.RelativeTimeFormat("en", { numeric: "always" });

function ago(time) {
  const seconds = (Date.now() - time) / 1000;
  const [unit, length] = UNITS.find(([, least]) => seconds >= least) ?? [];
  return unit ? words.format(-Math.floor(seconds / length), unit) : "just now";
}

function write(element) {
  const time = known.get(Number(element.dataset.index));
  element.textContent = time ? `${element.dataset.what} ${ago(time)}`.trim() : "";
  element.title = time ? time.toLocaleString() : "";
}

let timer;

// Writes the times on the page anew: they pass, and those of new indexes are asked for.
export async function drawTimes() {
  const elements = [...document.querySelectorAll("time[data-index]")];
  const unknown = [...new Set(elements.map(({ dataset }) => Number(dataset.index)))].filter((index) => !known.has(index));
  if (unknown.length) {
    const asked = unknown.slice(0, INDEXES_MAX);
    try {
      const answer = await ask("GET", `../times?indexes=${asked}`);
      const times = answer.ok ? await answer.json() : {}; // an older node has no times
      for (const index of asked) known.set(index, times[index] ? new Date(times[index]) : null);
    } catch {
      return; // whatever is wrong, other requests say it
    }
  }
  elements.forEach(write);
}

// An element that says about when an index was, as soon as that is known; `what` happened then.
export function timeOf(index, what = "") {
  const element = make("time", { className: "quiet" });
  Object.assign(element.dataset, { index, what });
  write(element);
  clearTimeout(timer);
  timer = setTimeout(drawTimes, SOON_MS);
  return element;
}
