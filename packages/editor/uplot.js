// The chart library of kvnode/server/api/ui/chart.js.
export { default as uPlot } from "uplot";
