// The overview: current problems, key figures and live graphs. It is updated in every view, so that the graphs
// cover the time since the page was opened.

import { catalogNote, isDown, SERVICE_COLUMNS, total } from "./catalog.js";
import { Chart } from "./chart.js";
import { clusterTiles, numberColumn, roleBadge } from "./cluster.js";
import { $, counted, make, redraw } from "./dom.js";
import { loadHealth } from "./health.js";
import { readMetrics } from "./metrics.js";
import { hiddenBy, link, message, panel, table, tile } from "./page.js";
import { may } from "./permissions.js";

const PROBLEMS_MAX = 5;
const SERVICES_MAX = 6;

const { format: compact } = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const perSecond = (value) => `${compact(value)}/s`;
const duration = (seconds) => (seconds >= 1 ? `${compact(seconds)} s` : `${compact(seconds * 1000)} ms`);

const charts = {
  traffic: new Chart($("charts"), "Requests", perSecond, 4, { errors: "--bad" }),
  latency: new Chart($("charts"), "Latency", duration, 0.002),
  commits: new Chart($("charts"), "Commits", perSecond, 4),
  lag: new Chart($("charts"), "Replication lag", compact, 4),
};

async function sampleNode() {
  const hidden = { problem: hiddenBy("This graph is", "agent:read") };
  const { node, traffic, latency, problem } = !may.readMetrics ? hidden
    : await readMetrics().catch((error) => (error.status === 403 ? hidden : { problem: error.message }));
  const scope = node ? `on ${node}` : "";
  charts.traffic.add(traffic, { scope, problem });
  charts.latency.add(latency, { scope, problem });
}

let applied = null; // the highest applied index in the previous sample, and its time

function sampleCluster(cluster) {
  const problem = !may.readCluster ? hiddenBy("This graph is", "operator:read") : cluster ? "" : "The members could not be read.";
  const [members, before] = [cluster?.reachable ?? [], applied];
  applied = members.length ? { index: Math.max(...members.map((member) => member.applied_index)), time: performance.now() } : null;
  const rate = before && applied ? Math.max(0, applied.index - before.index) * 1000 / (applied.time - before.time) : null;
  charts.commits.add(cluster && { "log entries": rate }, { scope: "in the cluster", problem });
  charts.lag.add(Object.fromEntries(members.map(({ name, lag }) => [name, lag])), { scope: "in log entries", problem });
}

function problemList({ problems, isComplete }) {
  const row = (level, content) => make("li", { className: level }, make("span", { className: `dot ${level}` }), content);
  if (!problems.length) {
    return [isComplete ? row("passing", "All members, services and nodes are healthy.") : row("", "No problems among what your token can see.")];
  }
  const more = problems.length - PROBLEMS_MAX;
  return [
    ...problems.slice(0, PROBLEMS_MAX).map(({ level, text, href }) => row(level, link(href, text))),
    more > 0 ? row("", `${counted(more, "more problem")}; see Services and Nodes.`) : "",
  ];
}

function catalogTiles({ services, nodes }) {
  const figure = (label, href, rows, isPartial, describe) => {
    if (!rows || (isPartial && !rows.length)) return tile(label, "–", rows ? "none visible" : "unavailable", { href });
    const [level, detail] = describe();
    return tile(label, rows.length.toLocaleString(), isPartial ? `${detail} (visible only)` : detail, { href, level });
  };
  return [
    figure("Services", "#services", services, Boolean(catalogNote()), () => {
      const counts = services.map(({ Instances }) => Instances);
      const down = counts.filter(isDown).length;
      const degraded = counts.filter(({ critical, warning }) => critical || warning).length - down;
      const text = [down && `${down} down`, degraded && `${degraded} degraded`].filter(Boolean).join(", ");
      const instances = counts.reduce((sum, each) => sum + total(each), 0);
      return text ? [down ? "critical" : "warning", text] : instances ? ["passing", `${counted(instances, "instance")} passing`] : ["", "no instances"];
    }),
    figure("Nodes", "#nodes", nodes, !may.readAllNodes, () => {
      const failing = nodes.filter(({ Status }) => Status !== "passing").length;
      return failing ? ["warning", `${failing} failing`] : ["passing", "all passing"];
    }),
  ];
}

function draw(health) {
  const { cluster, services } = health;
  const unknown = (label) => tile(label, "–", may.readCluster ? "unavailable" : "needs operator:read");
  const newest = cluster?.leader ?? cluster?.reachable[0];
  redraw($("problems"), ...problemList(health));
  redraw($("tiles"),
    ...cluster ? clusterTiles(cluster, "#cluster") : [unknown("Leader"), unknown("Members")],
    ...catalogTiles(health),
    newest ? tile("Keys", newest.keys.toLocaleString(), `at index ${newest.applied_index.toLocaleString()}`, { href: "#/" }) : unknown("Keys"));
  const members = [["Member", ({ name }) => link("#cluster", name), "name"], ["Role", roleBadge], ["Version", ({ version }) => version], numberColumn("Lag", "lag")];
  redraw($("summaries"),
    services?.length ? table(SERVICE_COLUMNS.slice(0, 3), services.slice(0, SERVICES_MAX))
      : panel(message(!services ? "The services could not be read." : catalogNote() || "No services are registered.")),
    cluster?.members.length ? table(members, cluster.members)
      : panel(message(may.readCluster ? "The members could not be read." : hiddenBy("The members are", "operator:read"))));
}

// Reads the health and the metrics, and updates the indicator and the overview.
export async function loadOverview() {
  const [health] = await Promise.all([loadHealth(), sampleNode()]);
  sampleCluster(health.cluster);
  draw(health);
}
