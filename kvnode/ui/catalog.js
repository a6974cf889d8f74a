// The services view: services and nodes with their health, and the instances and checks of the selected one.

import { getJson } from "./api.js";
import { $, make, redraw } from "./dom.js";
import { timeOf } from "./timestamps.js";

const WORST = ["critical", "warning", "passing"];
const WORDS = { passing: "healthy", warning: "warning", critical: "critical" };

const worstOf = (checks) => WORST.find((status) => checks.some(({ Status }) => Status === status)) ?? "";

function healthOf(checks) {
  const worst = worstOf(checks);
  const number = checks.filter(({ Status }) => Status === worst).length;
  return worst === "passing" || !worst ? WORDS[worst] ?? "no checks" : `${number} ${WORDS[worst]}`;
}

const badge = (checks) => make("span", { className: `tag ${worstOf(checks)}`, textContent: healthOf(checks) });

const namePath = (kind, name) => `#${kind}/${encodeURIComponent(name)}`;

function nameRow(kind, name, checks, chosen) {
  const link = make("a", { href: namePath(kind, name) },
    make("span", { textContent: name }), make("span", { className: "spacer" }), badge(checks));
  if (chosen) link.setAttribute("aria-current", "true");
  return make("li", {}, link);
}

const checkRow = (check) => make("li", {},
  make("span", { className: `tag ${check.Status}`, textContent: WORDS[check.Status] ?? check.Status }),
  make("span", { textContent: check.Name || check.CheckID }),
  timeOf(check.ModifyIndex, "changed"),
  ...(check.Output.trim() ? [make("pre", { className: "quiet", textContent: check.Output.trim() })] : []));

const instance = (title, place, tags, checks) => make("article", { className: "row" },
  make("header", { className: "bar" },
    make("strong", { textContent: title }), make("code", { textContent: place }),
    ...tags.map((tag) => make("span", { className: "tag", textContent: tag })),
    make("span", { className: "spacer" }), badge(checks)),
  make("ul", { className: "checks" }, ...checks.map(checkRow)));

async function instancesOf(service) {
  const found = await getJson(`../v1/health/service/${encodeURIComponent(service)}`);
  return found.map(({ Node, Service, Checks }) => instance(
    Service.ID, `${Service.Address || Node.Address}:${Service.Port} on ${Node.Node}`, Service.Tags ?? [], Checks));
}

async function servicesOn(node) {
  const [found, checks] = await Promise.all([
    getJson(`../v1/catalog/node-services/${encodeURIComponent(node)}`),
    getJson(`../v1/health/node/${encodeURIComponent(node)}`),
  ]);
  if (!found?.Node) return [];
  const own = instance(node, found.Node.Address, [], checks.filter(({ ServiceID }) => !ServiceID));
  return [own, ...found.Services.map((service) => instance(service.ID, `port ${service.Port}`, service.Tags ?? [],
    checks.filter(({ ServiceID }) => ServiceID === service.ID)))];
}

// Returns the checks by service name, including the failing checks of the nodes that each service runs on.
async function checksOfServices(checks) {
  const found = Map.groupBy(checks.filter(({ ServiceName }) => ServiceName), ({ ServiceName }) => ServiceName);
  const failing = Map.groupBy(checks.filter(({ ServiceName, Status }) => !ServiceName && Status !== "passing"), ({ Node }) => Node);
  await Promise.all([...failing].map(async ([node, its]) => {
    const services = (await getJson(`../v1/catalog/node-services/${encodeURIComponent(node)}`))?.Services ?? [];
    for (const { Service } of services) found.set(Service, [...found.get(Service) ?? [], ...its]);
  }));
  return found;
}

let wanted = ""; // the URL fragment of the selection; late responses for an earlier one are ignored
let listed = { services: new Map(), nodes: new Map() }; // checks by service or node name

function drawNames() {
  const text = $("names-filter").value.toLowerCase();
  for (const [kind, all] of Object.entries(listed)) {
    const names = [...all.keys()].filter((name) => `${name} ${healthOf(all.get(name))}`.toLowerCase().includes(text)).sort();
    redraw($(kind), ...names.map((name) => nameRow(kind, name, all.get(name), namePath(kind, name) === wanted)));
    $(`${kind}-title`).textContent = `${kind === "nodes" ? "Nodes" : "Services"} (${
      names.length < all.size ? `${names.length} of ` : ""}${all.size})`;
  }
}

// `kind` is "services" or "nodes". `name` is the selected service or node, or empty. Returns the error, or
// null.
export async function loadCatalog(kind, name) {
  const mine = wanted = namePath(kind, name);
  try {
    const [services, nodes, checks, details] = await Promise.all([
      getJson("../v1/catalog/services"),
      getJson("../v1/catalog/nodes"),
      getJson("../v1/health/state/any"),
      !name ? [] : kind === "services" ? instancesOf(name) : servicesOn(name),
    ]);
    const [ofService, ofNode] = [await checksOfServices(checks), Map.groupBy(checks, ({ Node }) => Node)];
    if (wanted !== mine) return null;
    listed = {
      services: new Map(Object.keys(services).map((service) => [service, ofService.get(service) ?? []])),
      nodes: new Map(nodes.map(({ Node }) => [Node, ofNode.get(Node) ?? []])),
    };
    drawNames();
    redraw($("instances"), ...details);
    $("instances-title").textContent = name || "Instances";
    $("instances-note").textContent = details.length ? "" : name ? `${name} is not registered.`
      : "Select a service or a node to see its instances and their checks.";
  } catch (error) {
    if (wanted === mine) $("instances-note").textContent = error.message;
    return error;
  }
  return null;
}

export const startCatalog = () => $("names-filter").addEventListener("input", drawNames);
