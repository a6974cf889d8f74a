// The overview: current problems, key figures and graphs.

import { catalogNote, SERVICE_COLUMNS, total } from "./catalog.js";
import { clusterTiles, memberId, numberColumn, roleBadge } from "./cluster.js";
import { $, counted, Disclosure, make, redraw } from "./dom.js";
import { keepCurrent, POLL_MS } from "./freshness.js";
import { loadGraphs } from "./graphs.js";
import { loadHealth, nodesByState, servicesByState } from "./health.js";
import { hiddenBy, link, message, panel, table, tile } from "./page.js";
import { may } from "./permissions.js";

const VISIBLE_POLL_MS = 2000;
const PROBLEMS_MAX = 5;
const SERVICES_MAX = 6;

const row = (level, content, key) => make("li", { key, className: level }, make("span", { className: `dot ${level}` }), content);

const problemRow = ({ level, text, href, action, isStored }) => row(
  level, make("span", {}, link(href, text, isStored ? "stored" : ""), action && make("small", {}, action)), href + text);

function problemList({ problems, isComplete }) {
  if (!problems.length) {
    return [isComplete ? row("passing", "All members, services and nodes are healthy.") : row("", "No problems among what your token can see.")];
  }
  const rest = problems.slice(PROBLEMS_MAX);
  const more = make(Disclosure, { summary: counted(rest.length, "more problem"), content: () => make("ul", {}, rest.map(problemRow)) });
  return [...problems.slice(0, PROBLEMS_MAX).map(problemRow), rest.length > 0 && make("li", { key: "more", className: "more" }, more)];
}

// Returns the level and the text of a tile, or null if all is well.
function describeStates(byState) {
  const level = byState.has("down") ? "critical" : byState.has("degraded") || byState.has("failing") ? "warning" : "maintenance";
  return byState.size ? [level, [...byState].map(([state, all]) => `${all.length} ${state}`).join(", ")] : null;
}

function catalogTiles({ services, nodes, isLeaderless }) {
  const figure = (label, href, rows, isPartial, describe) => {
    if (!rows || (isPartial && !rows.length)) return tile(label, "–", rows ? "none visible" : "unavailable", { href });
    const [level, detail] = isLeaderless ? ["", "last known health"] : describe();
    return tile(label, rows.length.toLocaleString(), isPartial ? `${detail} (visible only)` : detail, { href, level });
  };
  return [
    figure("Services", "#services", services, Boolean(catalogNote()), () => {
      const distinct = [...new Map(services.map((each) => [each.Name.toLowerCase(), each])).values()]; // such names share their instances
      const instances = distinct.reduce((sum, { Instances }) => sum + total(Instances), 0);
      return describeStates(servicesByState(distinct)) ?? (instances ? ["passing", `${counted(instances, "instance")} passing`] : ["", "no instances"]);
    }),
    figure("Nodes", "#nodes", nodes, !may.readAllNodes, () => describeStates(nodesByState(nodes)) ?? ["passing", "all passing"]),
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
    services?.length ? make("div", { className: "view" }, table(SERVICE_COLUMNS.slice(0, 3), services.slice(0, SERVICES_MAX), "Name"),
      services.length > SERVICES_MAX ? link("#services", `All ${counted(services.length, "service")}`) : "")
      : panel(message(!services ? "The services could not be read." : catalogNote() || "No services are registered.")),
    cluster?.members.length ? table(members, cluster.members, memberId)
      : panel(message(may.readCluster ? "The members could not be read." : hiddenBy("The members are", "operator:read"))));
}

// Reads the health and the metrics, and updates the indicator and the overview.
const load = () => Promise.all([loadHealth().then(draw), $("overview-view").hidden || loadGraphs()]);

export const loadOverview = keepCurrent({
  load,
  poll: load,
  intervalMs: () => ($("overview-view").hidden ? POLL_MS : VISIBLE_POLL_MS),
  forget() {
    for (const id of ["problems", "tiles", "summaries"]) redraw($(id));
    $("charts").hidden = true;
  },
});
