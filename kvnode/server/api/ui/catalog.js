// The views of services and nodes, which list failing ones first.

import { getJson } from "./api.js";
import { counted, make } from "./dom.js";
import { badge, code, filtered, link, message, pairs, panel, quiet, table, tags } from "./page.js";
import { may } from "./permissions.js";
import { timeOf } from "./timestamps.js";

const STATUSES = ["critical", "warning", "maintenance", "passing"];

export const serviceHash = (name) => `#services/${encodeURIComponent(name)}`;
export const nodeHash = (name) => `#nodes/${encodeURIComponent(name)}`;

// `_cluster` holds the cluster's own services. It is listed among the nodes, but is not a machine.
export const isMachine = ({ Name }) => Name !== "_cluster";

// Reads a summary of the services or nodes, in which maintenance is critical, and gives maintenance its own status.
export const readSummaries = async (path) => (await getJson(path)).map(({ Status, IsInMaintenance, Instances, InMaintenance = 0, ...rest }) => ({
  ...rest, Status: IsInMaintenance ? "maintenance" : Status, Instances: { ...Instances, critical: Instances.critical - InMaintenance, maintenance: InMaintenance },
}));

// `counts` has the number of instances for each status.
export const total = (counts) => STATUSES.reduce((sum, status) => sum + counts[status], 0);
const worstIn = (counts) => STATUSES.find((status) => counts[status]) ?? "";
export const stateOf = (counts) => (counts.critical && !counts.warning && !counts.passing ? "down"
  : counts.critical || counts.warning ? "degraded" : counts.maintenance ? "in maintenance" : "");
const severity = (counts) => (counts.critical ? 2 + counts.critical / (total(counts) - counts.maintenance) : counts.warning ? 2 : Math.sign(counts.maintenance));

export const failingFirst = (services) => services.toSorted((a, b) => severity(b.Instances) - severity(a.Instances) || a.Name.localeCompare(b.Name));

export function healthText(counts) {
  const worst = worstIn(counts);
  return worst ? `${counts[worst].toLocaleString()} of ${total(counts).toLocaleString()} ${worst === "maintenance" ? "in " : ""}${worst}` : "instances hidden";
}

const healthBadge = (counts) => badge(worstIn(counts), healthText(counts));

const healthBar = (counts) => make("span", { className: "meter" }, STATUSES.toReversed().filter((status) => counts[status]).map(
  (status) => make("i", { className: status, title: `${counts[status]} ${status}`, style: { flexGrow: counts[status] } })));

// A check can be registered with any status. An unknown one counts as critical. Maintenance is a critical check too,
// and explains the failures of the others.
const levelOf = ({ Status, Type }) => (Status === "passing" || Status === "warning" ? Status : Type === "maintenance" ? Type : "critical");
const statusOf = (checks) => ["maintenance", ...STATUSES].find((status) => checks.some((check) => levelOf(check) === status)) ?? "passing";
const byStatus = (status) => (a, b) => STATUSES.indexOf(status(a)) - STATUSES.indexOf(status(b));

export function catalogNote() {
  const lacking = [may.readAllServices ? "" : "service:read", may.readAllNodes ? "" : "node:read"].filter(Boolean);
  return lacking.length ? `Some services, nodes or instances may be hidden: your token does not have ${lacking.join(" and ")} on every name.` : "";
}

const absent = (text) => (catalogNote() ? "Nothing is visible to your token." : text);

// --- lists ------------------------------------------------------------------------------------------

export const SERVICE_COLUMNS = [
  ["Service", ({ Name }) => link(serviceHash(Name), Name), "name"],
  ["Health", ({ Instances }) => healthBadge(Instances)],
  ["Instances", ({ Instances }) => healthBar(Instances)],
  ["Tags", ({ Tags }) => tags(Tags)],
];

async function serviceList() {
  const services = failingFirst(await readSummaries("api/services"));
  const textOf = ({ Name, Tags, Instances }) => [Name, ...Tags, healthText(Instances)];
  return {
    title: "Services",
    badge: quiet(services.length.toLocaleString()),
    filter: "Filter by name, tag or health",
    note: catalogNote(),
    body: () => [table(SERVICE_COLUMNS, filtered(services, textOf), "Name", absent("No services are registered."))],
  };
}

async function nodeList() {
  const nodes = failingFirst(await readSummaries("api/nodes")).sort(byStatus(({ Status }) => Status)).sort((a, b) => isMachine(b) - isMachine(a));
  const columns = [
    ["Node", (node) => make("span", {}, link(nodeHash(node.Name), node.Name), isMachine(node) ? "" : quiet(" (all servers)")), "name"],
    ["Health", ({ Status }) => badge(Status, Status)],
    ["Address", ({ Address }) => code(Address)],
    ["Services", ({ Instances }) => (total(Instances) ? healthBadge(Instances) : quiet(may.readAllServices ? "none" : "none visible"))],
    ["Metadata", ({ Meta }) => tags(pairs(Meta))],
  ];
  const textOf = ({ Name, Address, Status, Meta, Instances }) => [Name, Address, Status, worstIn(Instances), ...pairs(Meta)];
  return {
    title: "Nodes",
    badge: quiet(nodes.filter(isMachine).length.toLocaleString()),
    filter: "Filter by name, address or health",
    note: catalogNote(),
    body: () => [table(columns, filtered(nodes, textOf), "Name", absent("No nodes are registered."))],
  };
}

// --- one service or node ------------------------------------------------------------------------------

function checkRow(check) {
  const output = [check.Notes, check.Output].map((text) => text.trim()).filter(Boolean).join("\n");
  return make("li", { key: check.CheckID },
    make("span", { className: `dot ${levelOf(check)}`, role: "img", ariaLabel: check.Status, title: check.Status }),
    make("span", {}, check.Name || check.CheckID, " ", timeOf(check.ModifyIndex, "changed")),
    output ? make("pre", { className: levelOf(check) }, output) : "");
}

const checkList = (checks) => (checks.length
  ? make("ul", { className: "checks" }, ...checks.toSorted(byStatus(levelOf)).map(checkRow)) : quiet("no checks"));

function endpointOf({ Node, Service }) {
  const host = Service.Address || Node.Address;
  return !Service.Port ? host : host.includes(":") ? `[${host}]:${Service.Port}` : `${host}:${Service.Port}`;
}

// `related` is the column that links to an instance's node or service, and `checksOf` selects the checks to list.
function instanceTable(instances, related, checksOf, empty) {
  const statusOfInstance = ({ Checks }) => statusOf(Checks);
  const labelsOf = ({ Service }) => [...Service.Tags ?? [], ...pairs(Service.Meta)];
  const textOf = (each) => [each.Service.ID, each.Service.Service, each.Node.Node, endpointOf(each), statusOfInstance(each), ...labelsOf(each)];
  return table([
    ["Instance", ({ Service }) => Service.ID, "name"],
    ["Health", (each) => badge(statusOfInstance(each), statusOfInstance(each))],
    related,
    ["Address", (each) => code(endpointOf(each))],
    ["Tags and metadata", (each) => tags(labelsOf(each))],
    ["Checks", (each) => checkList(checksOf(each)), "wide"],
  ], filtered(instances, textOf).sort(byStatus(statusOfInstance)), ({ Node, Service }) => `${Node.Node}/${Service.ID}`, empty);
}

async function servicePage(name) {
  const instances = await getJson(`../v1/health/service/${encodeURIComponent(name)}`);
  const counts = Object.fromEntries(STATUSES.map((status) => [status, instances.filter(({ Checks }) => statusOf(Checks) === status).length]));
  const node = ["Node", ({ Node }) => link(nodeHash(Node.Node), Node.Node)];
  return {
    title: name,
    parent: ["#services", "Services"],
    badge: instances.length ? healthBadge(counts) : "",
    filter: "Filter instances",
    note: catalogNote(),
    body: () => [instanceTable(instances, node, ({ Checks }) => Checks, absent(`${name} is not registered.`))],
  };
}

async function nodePage(name) {
  const [found, checks] = await Promise.all([
    getJson(`../v1/catalog/node-services/${encodeURIComponent(name)}`),
    getJson(`../v1/health/node/${encodeURIComponent(name)}`),
  ]);
  const frame = { title: name, parent: ["#nodes", "Nodes"], note: catalogNote() };
  if (!found?.Node) return { ...frame, body: () => [panel(message(absent(`${name} is not registered.`)))] };
  const { Node } = found;
  const checksOf = Map.groupBy(checks, ({ ServiceID }) => ServiceID);
  const own = checksOf.get("") ?? [];
  const inherited = isMachine({ Name: Node.Node }) ? own : [];
  const instances = (found.Services ?? []).map((Service) => ({ Node, Service, Checks: [...inherited, ...checksOf.get(Service.ID) ?? []] }));
  const service = ["Service", ({ Service }) => link(serviceHash(Service.Service), Service.Service)];
  return {
    ...frame,
    badge: badge(statusOf(own), statusOf(own)),
    filter: "Filter instances",
    body: () => [
      table([
        ["Address", () => code(Node.Address)], ["Metadata", () => tags(pairs(Node.Meta))], ["Node checks", () => checkList(own), "wide"],
      ], [Node], "Node"),
      make("h2", {}, counted(instances.length, "service instance")),
      instanceTable(instances, service, ({ Service }) => checksOf.get(Service.ID) ?? [], absent("No services are registered on this node.")),
    ],
  };
}

export const servicesView = (name) => (name ? servicePage(name) : serviceList());
export const nodesView = (name) => (name ? nodePage(name) : nodeList());
