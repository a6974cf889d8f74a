// Relative times, such as "5 minutes ago". The node reports when an index was committed.

import { apiRequest } from "./api.js";
import { counted, make } from "./dom.js";
import { useEffect, useState } from "./preact.min.js";

const SOON_MS = 50; // batches the lookups of elements that are rendered together
const INDEXES_MAX = 500; // per request
const UNITS = [["day", 86_400], ["hour", 3600], ["minute", 60]];

const known = new Map(); // time by index; null if the node does not know it
const words = new Intl.RelativeTimeFormat("en", { numeric: "always" });

export function ago(time) {
  const seconds = (Date.now() - time) / 1000;
  const [unit, length] = UNITS.find(([, least]) => seconds >= least) ?? [];
  return unit ? words.format(-Math.floor(seconds / length), unit) : "just now";
}

// Formats a lower bound, rounded down to its largest unit.
export function atLeast(seconds) {
  const [unit, length] = UNITS.find(([, least]) => seconds >= least) ?? ["second", 1];
  return `at least ${counted(Math.floor(seconds / length), unit)}`;
}

const UNIT_MS = { h: 3_600_000, m: 60_000, s: 1000, ms: 1, us: 1e-3, µs: 1e-3, ns: 1e-6 };

// Returns the milliseconds of a duration in Go's format.
export function millisecondsOf(text) {
  const parts = [...text.matchAll(/([\d.]+)([mnuµ]?s|m|h)/g)];
  return Math.round(parts.reduce((sum, [, number, unit]) => sum + number * UNIT_MS[unit], 0));
}

// Shortens a duration in Go's format: 15000ms becomes 15s, and 1h30m0s becomes 1h30m.
export function formatDuration(text) {
  const ms = millisecondsOf(text);
  if (ms < 1000) return text;
  const amounts = { h: Math.floor(ms / UNIT_MS.h), m: Math.floor(ms / UNIT_MS.m) % 60, s: ms % UNIT_MS.m / 1000 };
  return Object.entries(amounts).map(([unit, amount]) => (amount ? amount + unit : "")).join("");
}

const shown = new Map(); // the index of each time on the page, by the function that redraws it
let timer;

// Updates all relative times on the page, and fetches the times of new indexes.
export async function drawTimes() {
  const unknown = [...new Set(shown.values())].filter((index) => index && !known.has(index));
  if (unknown.length) {
    const asked = unknown.slice(0, INDEXES_MAX);
    try {
      const response = await apiRequest("GET", `../times?indexes=${asked}`);
      const times = response.ok ? await response.json() : {}; // a proxy may block the route
      for (const index of asked) known.set(index, times[index] ? new Date(times[index]) : null);
    } catch { /* other requests will report the failure */ }
  }
  for (const tick of shown.keys()) tick((count) => count + 1);
}

function Time({ dateTime, index, what = "" }) {
  const [, tick] = useState(0);
  useEffect(() => {
    shown.set(tick, index);
    clearTimeout(timer);
    timer = setTimeout(drawTimes, SOON_MS);
    return () => shown.delete(tick);
  }, [index]);
  const time = dateTime ? new Date(dateTime) : known.get(index);
  return make("time", { className: "quiet", dateTime, title: time?.toLocaleString() }, time && `${what} ${ago(time)}`.trim());
}

// Shows an RFC 3339 time.
export const dateOf = (dateTime) => make(Time, { dateTime });

// Shows the time of an index once it is known, prefixed with `what`.
export const timeOf = (index, what = "") => make(Time, { index, what });
