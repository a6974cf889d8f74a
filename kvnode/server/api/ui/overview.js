// The overview: current problems, key figures and graphs.

import { catalogNote, isDown, SERVICE_COLUMNS, total } from "./catalog.js";
import { clusterTiles, numberColumn, roleBadge } from "./cluster.js";
import { $, counted, make, redraw } from "./dom.js";
import { keepCurrent, POLL_MS } from "./freshness.js";
import { loadGraphs } from "./graphs.js";
import { loadHealth } from "./health.js";
import { hiddenBy, link, message, panel, table, tile } from "./page.js";
import { may } from "./permissions.js";

const VISIBLE_POLL_MS = 2000;
const PROBLEMS_MAX = 5;
const SERVICES_MAX = 6;

const row = (level, content) => make("li", { className: level }, make("span", { className: `dot ${level}` }), content);

function problemList({ problems, isComplete }) {
  if (!problems.length) {
    return [isComplete ? row("passing", "All members, services and nodes are healthy.") : row("", "No problems among what your token can see.")];
  }
  const more = problems.length - PROBLEMS_MAX;
  return [
    ...problems.slice(0, PROBLEMS_MAX).map(({ level, text, href, action }) => row(level, make("span", {}, link(href, text), action ? make("small", {}, action) : ""))),
    more > 0 ? row("", `${counted(more, "more problem")}; see Services and Nodes.`) : "",
  ];
}

function catalogTiles({ cluster, services, nodes }) {
  const figure = (label, href, rows, isPartial, describe) => {
    if (!rows || (isPartial && !rows.length)) return tile(label, "–", rows ? "none visible" : "unavailable", { href });
    const [level, detail] = cluster && !cluster.leader ? ["", "last known health"] : describe();
    return tile(label, rows.length.toLocaleString(), isPartial ? `${detail} (visible only)` : detail, { href, level });
  };
  return [
    figure("Services", "#services", services, Boolean(catalogNote()), () => {
      const counts = [...new Map(services.map(({ Name, Instances }) => [Name.toLowerCase(), Instances])).values()]; // such names share their instances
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
  const newest = cluster?.leader?.reachable ? cluster.leader : cluster?.reachable[0];
  redraw($("problems"), ...problemList(health), ...(cluster?.notes ?? []).map((note) => row("", note)));
  redraw($("tiles"),
    ...cluster ? clusterTiles(cluster, "#cluster") : [unknown("Leader"), unknown("Members")],
    ...catalogTiles(health),
    newest ? tile("Keys", newest.keys.toLocaleString(), `at index ${newest.applied_index.toLocaleString()}`, { href: "#/" }) : unknown("Keys"));
  const members = [["Member", ({ name }) => link("#cluster", name), "name"], ["Role", roleBadge], ["Version", ({ version }) => version], numberColumn("Lag", "lag")];
  redraw($("summaries"),
    services?.length ? make("div", { className: "view" }, table(SERVICE_COLUMNS.slice(0, 3), services.slice(0, SERVICES_MAX)),
      services.length > SERVICES_MAX ? link("#services", `All ${counted(services.length, "service")}`) : "")
      : panel(message(!services ? "The services could not be read." : catalogNote() || "No services are registered.")),
    cluster?.members.length ? table(members, cluster.members)
      : panel(message(may.readCluster ? "The members could not be read." : hiddenBy("The members are", "operator:read"))));
}

// Reads the health and the metrics, and updates the indicator and the overview.
const load = () => Promise.all([loadHealth().then(draw), $("overview-view").hidden || loadGraphs()]);

export const loadOverview = keepCurrent({
  load,
  poll: load,
  intervalMs: () => ($("overview-view").hidden ? POLL_MS : VISIBLE_POLL_MS),
  forget() {
    for (const id of ["problems", "tiles", "summaries"]) $(id).replaceChildren();
    $("charts").hidden = true;
  },
});
