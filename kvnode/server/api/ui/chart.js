// A live time series graph, drawn by uPlot. Its legend shows the latest values, or those under the pointer.

import { make, redraw } from "./dom.js";
import { uPlot } from "./uplot.min.js";

const HEIGHT = 96;
const SPAN_MIN_S = 60;
const COLOURS = 5; // the number of --series-N variables in the style sheet

const variable = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

export class Chart {
  #samples = []; // [Unix time, values by series name]
  #names = [];
  #plot = null;
  #format;
  #floor;
  #colours;
  #title;
  #scope = "";
  #figure = Object.assign(document.createElement("figure"), { className: "panel chart" });
  #canvas; // uPlot owns its children

  // `format` turns a value into text. The vertical axis reaches at least `floor`. `colours` maps series names
  // to CSS variables.
  constructor(parent, title, format, floor, colours = {}) {
    [this.#title, this.#format, this.#floor, this.#colours] = [title, format, floor, colours];
    parent.append(this.#figure);
    this.#drawFrame();
    this.#canvas = this.#figure.querySelector(".canvas");
    new ResizeObserver(() => requestAnimationFrame(() => this.#draw())).observe(this.#canvas);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#plot?.redraw());
  }

  // Replaces the samples, which are [Unix time, values by series name]. `scope` states what was measured.
  show(samples, scope) {
    this.#samples = samples.map(([time, values]) => [time, new Map(Object.entries(values))]);
    this.#scope = scope;
    this.#drawFrame();
    this.#draw();
  }

  #colourOf(at) {
    return this.#colours[this.#names[at]] ?? `--series-${at % COLOURS}`;
  }

  #drawFrame() {
    const [, values] = this.#samples[this.#plot?.cursor.idx] ?? this.#samples.at(-1) ?? [0, new Map()];
    const entry = (name, at) => make("span", { key: name }, make("i", { style: { background: `var(${this.#colourOf(at)})` } }),
      `${name} `, make("b", {}, (values.get(name) ?? null) === null ? "–" : this.#format(values.get(name))));
    redraw(this.#figure, make("figcaption", {}, make("h2", {}, this.#title), make("span", { className: "quiet" }, this.#scope)),
      make("div", { className: "canvas", ariaHidden: "true" }), make("span", { className: "legend" }, this.#names.map(entry)));
  }

  #options(width) {
    const axis = { stroke: () => variable("--quiet"), font: `11px ${variable("--sans")}`, ticks: { show: false } };
    const grid = { stroke: () => variable("--line"), width: 1 };
    return {
      width,
      height: HEIGHT,
      padding: [8, 24, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false } },
      hooks: { setCursor: [() => this.#drawFrame()] },
      scales: {
        x: { range: ({ data: [times] }) => [Math.min(times[0], times.at(-1) - SPAN_MIN_S), times.at(-1)] },
        y: { range: (_plot, _min, max) => [0, Math.max(this.#floor, (max ?? 0) * 1.15)] },
      },
      axes: [
        { ...axis, size: 24, space: 90, grid: { show: false }, values: (_plot, times) => times.map(clock) },
        { ...axis, size: 58, space: 22, grid, values: (_plot, values) => values.map(this.#format) },
      ],
      series: [{}, ...this.#names.map((_name, at) => ({
        width: 1.75,
        stroke: () => variable(this.#colourOf(at)),
        fill: () => `${variable(this.#colourOf(at))}14`,
        // A sample without neighbours has no line, so it is drawn as a point.
        points: { show: false, size: 4, filter: ({ data }, series) => [...data[series].keys()].filter(
          (index) => data[series][index] !== null && (data[series][index - 1] ?? data[series][index + 1] ?? null) === null) },
      }))],
    };
  }

  #draw() {
    const width = this.#canvas.clientWidth;
    if (!width || !this.#samples.length) return; // not visible
    const names = [...new Set(this.#samples.flatMap(([, values]) => [...values.keys()]))];
    const data = [this.#samples.map(([time]) => time), ...names.map((name) => this.#samples.map(([, values]) => values.get(name) ?? null))];
    if (this.#plot?.width === width && String(names) === String(this.#names)) this.#plot.setData(data);
    else {
      this.#plot?.destroy();
      this.#names = names;
      this.#plot = names.length ? new uPlot(this.#options(width), data, this.#canvas) : null;
    }
    this.#drawFrame();
  }
}
