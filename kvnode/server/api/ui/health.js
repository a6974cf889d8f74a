// The health of the cluster, its services and its nodes, and the indicator that every view shows.

import { getJson, leaderSeen } from "./api.js";
import { catalogNote, failingFirst, healthText, isMachine, nodeHash, readSummaries, serviceHash, stateOf } from "./catalog.js";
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

const LEVELS = { down: "critical", degraded: "warning", failing: "warning", "in maintenance": "maintenance" };

export const servicesByState = (services) => Map.groupBy(services.filter(({ Instances }) => stateOf(Instances)), ({ Instances }) => stateOf(Instances));
export const nodesByState = (nodes) => Map.groupBy(nodes.filter(({ Status }) => Status !== "passing"), ({ Status }) => (Status === "maintenance" ? "in maintenance" : "failing"));

// These problems are `isStored`, so they can be out of date without a leader.
const catalogProblems = (kind, byState, hashOf, describe) => [...byState].flatMap(([state, all]) => all.map((each) => (
  { level: LEVELS[state], summary: `${counted(all.length, kind)} ${state}`, text: describe(each, state), href: hashOf(each.Name), isStored: true })));

const describeService = ({ Name, Instances }, state) => `Service ${Name} ${state === "in maintenance" ? "has" : `is ${state}:`} ${healthText(Instances)}`;
const describeNode = ({ Name, Status }, state) => `Node ${Name} ${state === "failing" ? `has a ${Status} check` : `is ${state}`}`;

// Updates the indicator, and returns the `cluster`, `services` and `nodes` (each null if unavailable), their
// `problems` with the cluster's own first, and whether the token sees everything. The reads are stale, so that they
// work without a leader.
export async function loadHealth() {
  const failures = new Map(); // by message, so that each is shown once
  const read = (request) => request.catch((error) => { failures.set(error.message, error); return null; });
  const [cluster, services, nodes, quotas] = await Promise.all([
    may.readCluster ? read(readCluster()) : null, read(readSummaries("api/services?stale").then(failingFirst)),
    read(readSummaries("api/nodes?stale").then((all) => all.filter(isMachine))),
    may.readCluster ? read(getJson("api/full-quotas?stale")) : null,
  ]);
  const leader = cluster ? cluster.leader : await read(getJson("../v1/status/leader")); // needs no permission
  if (leader) leaderSeen();
  const isLeaderless = !leader && leader !== null;
  $("console").classList.toggle("leaderless", isLeaderless);
  const problems = [
    ...leader === null ? [] : clusterProblems({ ...cluster, leader }),
    ...[...failures.values()]
      .filter((error) => leader || leader === null || !lacksLeader(error))
      .map(({ message }) => ({ level: "critical", summary: "health unknown", text: `Health is unknown. ${message}`, href: "#cluster" })),
    ...(quotas ?? []).map((text) => ({ level: "warning", summary: `${counted(quotas.length, "quota")} at the limit`, text: `Quota: ${text}.`, href: "#usage", isStored: true })),
    ...catalogProblems("node", nodesByState(nodes ?? []), nodeHash, describeNode),
    ...catalogProblems("service", servicesByState(services ?? []), serviceHash, describeService),
  ].sort((a, b) => (a.level === "maintenance") - (b.level === "maintenance"));
  const isComplete = may.readCluster && !catalogNote();
  const { level, summary } = problems.find((each) => each.level === "critical") ?? problems[0]
    ?? (isComplete ? { level: "passing", summary: "healthy" } : { level: "", summary: "no visible problems" });
  $("health").className = `badge ${level}`;
  if ($("health").textContent !== summary) $("health").textContent = summary; // screen readers announce every write
  return { cluster, services, nodes, problems, isComplete, isLeaderless };
}
