// @ts-check
// The overview's graphs. They stay with one node, although behind a load balancer each response may
// come from another.

import { apiRequest } from "./api.js";
import { Chart } from "./chart.js";
import { $, element, make, redraw } from "./dom.js";
import { hiddenBy } from "./page.js";
import { may } from "./permissions.js";

// A node that has not responded for this long is down, or no longer receives the page's requests.
const FORGET_MS = 60_000;

const { format: compact } = new Intl.NumberFormat("en", {
  notation: "compact",
  maximumSignificantDigits: 3,
});
/** @param {number} value */
const perSecond = (value) => `${compact(value)}/s`;
/** @param {number} seconds */
const duration = (seconds) =>
  seconds >= 1 ? `${compact(seconds)} s` : `${compact(seconds * 1000)} ms`;

const charts = {
  traffic: new Chart($("charts"), "Requests", perSecond, 4, { errors: "--bad" }),
  latency: new Chart($("charts"), "Latency", duration, 0.002),
  commits: new Chart($("charts"), "Commits", perSecond, 4),
  lag: new Chart($("charts"), "Replication lag", compact, 4),
};
const select = element("charts-node", HTMLSelectElement);

/** @typedef {Record<string, unknown>} Sample The `time`, and each chart's values by series name. */

/**
 * The latest response of each node.
 * @type {Map<string, { samples: Sample[], receivedAt: number }>}
 */
const responses = new Map();
let shownNode = "";

/**
 * @param {string} node
 * @param {Sample[]} samples
 */
function record(node, samples) {
  const now = performance.now();
  responses.set(node, { samples, receivedAt: now });
  for (const [name, { receivedAt }] of responses) {
    if (now - receivedAt > FORGET_MS) {
      responses.delete(name);
    }
  }
  if (!responses.has(shownNode)) {
    shownNode = node;
  }
}

function drawChoice() {
  const nodes = [...responses.keys()].sort();
  $("charts-choice").hidden = nodes.length < 2 || $("charts").hidden;
  /** @param {string} value */
  const option = (value) =>
    make("option", { key: value, value, selected: value === shownNode }, value);
  redraw(select, nodes.map(option));
}

function draw(problem = "") {
  const samples = responses.get(shownNode)?.samples ?? [];
  $("charts").hidden = Boolean(problem);
  $("charts-note").textContent = problem;
  drawChoice();
  for (const [name, chart] of Object.entries(charts)) {
    chart.show(
      samples.map((sample) => [sample.time, sample[name]]),
      `on ${shownNode}`,
    );
  }
}

/** Loads the last 15 minutes, which each node keeps. */
export async function loadGraphs() {
  const denied = hiddenBy("The graphs are", "agent:read");
  if (!may.readMetrics) {
    draw(denied);
    return;
  }
  try {
    const response = await apiRequest("GET", "api/activity");
    if (!response.ok) throw new Error("The route was not found. A proxy may block it.");
    record(response.headers.get("X-Kvnode-Node") ?? "", await response.json());
    draw();
  } catch (error) {
    const { status, message } = /** @type {Error & { status?: number }} */ (error);
    draw(status === 403 ? denied : `The graphs are unavailable. ${message}`);
  }
}

select.addEventListener("change", () => {
  shownNode = select.value;
  draw();
});
