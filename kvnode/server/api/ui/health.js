// The health of the cluster, its services and its nodes, and the indicator that every view shows.

import { getJson, leaderSeen } from "./api.js";
import { catalogNote, failingFirst, healthText, isDown, isMachine, nodeHash, serviceHash } from "./catalog.js";
import { $, counted } from "./dom.js";
import { readCluster } from "./members.js";
import { may } from "./permissions.js";
import { lacksLeader } from "./reasons.js";

// A problem has a `level`, a `summary` for the indicator, a `text`, a link and optionally a remedy (`action`).
function clusterProblems({ members = [], up = [], leader, differs, problems = [], warnings = [] }) {
  const summary = !leader ? "no leader" : differs ? "data mismatch"
    : up.length < members.length ? `${up.length} of ${members.length} members reachable` : "degraded";
  const found = leader || problems.some(({ is_outage: isOutage }) => isOutage) ? problems
    : [{ summary: "The cluster has no leader. Writes fail, and the health shown here may be stale.", is_outage: true }, ...problems];
  return [
    ...found.map(({ summary: text, action, is_outage: isOutage }) => (
      { level: isOutage || differs ? "critical" : "warning", summary, text, action, href: "#cluster" })),
    ...warnings.map((text) => ({ level: "warning", summary: counted(warnings.length, "warning"), text, href: "#cluster" })),
  ];
}

function catalogProblems(services, nodes) {
  const failing = services.filter(({ Instances }) => Instances.critical || Instances.warning);
  const down = failing.filter(({ Instances }) => isDown(Instances));
  const failingNodes = nodes.filter(({ Status }) => Status !== "passing");
  return [
    ...failing.map(({ Name, Instances }) => ({
      level: isDown(Instances) ? "critical" : "warning",
      summary: down.length ? `${counted(down.length, "service")} down` : `${counted(failing.length, "service")} degraded`,
      text: `Service ${Name} is ${isDown(Instances) ? "down" : "degraded"}: ${healthText(Instances)}`,
      href: serviceHash(Name),
    })),
    ...failingNodes.map(({ Name, Status }) => ({
      level: "warning", summary: `${counted(failingNodes.length, "node")} failing`, text: `Node ${Name} has a ${Status} check`, href: nodeHash(Name),
    })),
  ];
}

// Updates the indicator, and returns the `cluster`, `services` and `nodes` (each null if unavailable), their
// `problems`, and whether the token sees everything. The reads are stale, so that they work without a leader.
export async function loadHealth() {
  const failures = new Map(); // by message, so that each is shown once
  const read = (request) => request.catch((error) => { failures.set(error.message, error); return null; });
  const [cluster, services, nodes, quotas] = await Promise.all([
    may.readCluster ? read(readCluster()) : null, read(getJson("api/services?stale").then(failingFirst)),
    read(getJson("api/nodes?stale").then((all) => all.filter(isMachine))),
    may.readCluster ? read(getJson("api/full-quotas?stale")) : null,
  ]);
  const leader = cluster ? cluster.leader : await read(getJson("../v1/status/leader")); // needs no permission
  if (leader) leaderSeen();
  $("console").classList.toggle("leaderless", !leader && leader !== null);
  const problems = [
    ...leader === null ? [] : clusterProblems({ ...cluster, leader }),
    ...[...failures.values()]
      .filter((error) => leader || leader === null || !lacksLeader(error))
      .map(({ message }) => ({ level: "critical", summary: "health unknown", text: `Health is unknown. ${message}`, href: "#cluster" })),
    ...(quotas ?? []).map((text) => ({ level: "warning", summary: `${counted(quotas.length, "quota")} at the limit`, text: `Quota: ${text}.`, href: "#usage" })),
    ...catalogProblems(services ?? [], nodes ?? []),
  ].sort((a, b) => (b.level === "critical") - (a.level === "critical"));
  const isComplete = may.readCluster && !catalogNote();
  const { level, summary } = problems[0] ?? (isComplete ? { level: "passing", summary: "healthy" } : { level: "", summary: "no visible problems" });
  $("health").className = `badge ${level}`;
  if ($("health").textContent !== summary) $("health").textContent = summary; // screen readers announce every write
  return { cluster, services, nodes, problems, isComplete };
}
