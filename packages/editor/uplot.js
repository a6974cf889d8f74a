// The chart library of kvnode/ui/chart.js.
export { default as uPlot } from "uplot";
