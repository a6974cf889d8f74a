// @ts-check
// The usage view: keys and bytes by prefix, the client limits, and the cluster's costliest clients.

import { getJson, hashOf } from "./api.js";
import { counted, make, sizeOf } from "./dom.js";
import { badge, code, hiddenBy, link, message, panel, table } from "./page.js";
import { may } from "./permissions.js";
import { MASK, readMarks } from "./sensitive.js";
import { failureOf } from "./writes.js";

/** @typedef {Record<string, any>} Json An object of `openapi.json`. */
/** @typedef {[string, (row: Json) => unknown, string?]} Column */
/** @typedef {{ data?: any, problem?: string, needsRetry?: boolean, readAt?: Date }} Section */

const NODES_SHOWN = 3;

/** @param {string} prefix */
const encode = (prefix) => hashOf(prefix).slice(2);
/** @param {string} text */
const heading = (text) => make("h2", {}, text);
/** @type {(label: string, field?: string) => Column} */
const number = (label, field = label) => [
  label,
  (row) => row[field].toLocaleString("en", { maximumFractionDigits: 1 }),
  "number",
];

/** @type {Column[]} */
const LOAD = [
  number("Cost"),
  ...["Reads", "Writes"].map((name) => number(`${name}/s`, `${name}PerSecond`)),
  ["Bytes/s", ({ BytesPerSecond }) => sizeOf(Math.round(BytesPerSecond)), "number"],
  ...["Denied", "Rejected"].map((name) => number(`${name}/s`, `${name}PerSecond`)),
  ...["Connections", "Watchers"].map((name) => number(name)),
];

/** @param {Json} client */
function details({ MainRequest, LastAddress, Nodes }) {
  const names = Nodes.slice(0, NODES_SHOWN).map((/** @type {Json} */ { Node }) => Node);
  const more = Nodes.length > NODES_SHOWN ? ` and ${Nodes.length - NODES_SHOWN} more` : "";
  const origin = `${LastAddress ? `from ${LastAddress} ` : ""}on ${names.join(", ")}${more}`;
  return [MainRequest, origin].filter(Boolean).map(code);
}

/** @param {Json} token */
function tokenName({ Status, Description, Accessor }) {
  if (Status === "unknown") return "Unknown tokens";
  return [Status === "valid" ? Description : `${Description} (${Status})`, code(Accessor)];
}

/** @param {Record<string, Json[]>} usage */
function clientTables({ Members, Tokens, Addresses }) {
  const missing = Members.filter((member) => member.Error).map((member) =>
    message(`The clients of ${member.Name} are not shown: ${member.Error}`),
  );
  const scope = missing.length ? `${Members.length - missing.length} of ${Members.length}` : "all";
  /** @type {(label: string, rows: Json[], id: string, name: Column[1]) => unknown} */
  const list = (label, rows, id, name) => {
    /** @type {Column} */
    const first = [label, (row) => [name(row), details(row)], "name client"];
    return table([first, ...LOAD], rows, id, "No clients.");
  };
  return [
    missing.length > 0 && [heading("Missing members"), panel(missing)],
    Tokens.length > 0 && heading(`Tokens on ${scope} members`),
    Tokens.length > 0 && list("Token", Tokens, "Accessor", tokenName),
    heading(`Addresses on ${scope} members`),
    list("Address", Addresses, "Address", (row) => row.Address),
  ];
}

/** @param {Json[]} limits */
function limitTable(limits) {
  /** @param {Json} limit */
  const client = ({ Kind, Client, Description }) =>
    Kind === "token" ? [Description || "Token", code(Client)] : Client;
  /** @param {Json} limit */
  const rate = ({ RequestsPerSecond: count }) =>
    `${count.toLocaleString("en")} request${count === 1 ? "" : "s"}/s per node`;
  const columns = [["Client", client, "name"]].concat([["Limit", rate]]);
  return limits.length > 0 && [heading("Client limits in force"), table(columns, limits, "Client")];
}

/** @type {(prefix: string, usage: Json, quotas?: Json[], full?: Json[]) => unknown} */
function keyTables(prefix, { Keys, Bytes, Children, Truncated, isMarked }, quotas = [], full = []) {
  /** @type {(rows: Json[], row: Json) => Json | undefined} */
  const find = (rows, { Prefix }) => rows.find((each) => each.Prefix === Prefix);
  /** @param {Json} row */
  const quotaOf = (row) => {
    const { MaxKeys: keys = null, MaxBytes: bytes = null } = find(quotas, row) ?? {};
    const limits = [keys !== null && counted(keys, "key"), bytes !== null && sizeOf(bytes)];
    const state = find(full, row)?.State;
    return [limits.filter(Boolean).join(", "), state && [" ", badge("warning", state)]];
  };
  /** @param {Json} row */
  const size = ({ Prefix, Keys, Bytes }) =>
    Keys === 1 && isMarked(Prefix, !/[^/]$/.test(Prefix)) ? MASK : sizeOf(Bytes);
  /** @param {Json} row */
  const name = ({ Prefix }) =>
    link(`#${Prefix.endsWith("/") && Prefix !== prefix ? "usage" : ""}/${encode(Prefix)}`, Prefix);
  const columns = [
    ["Prefix", name, "name"],
    number("Keys"),
    ["Size", size, "number"],
    ["Quota", quotaOf],
  ];
  // The table of keys shows only one level of folders.
  const others = quotas.filter((each) => each.Prefix.startsWith(prefix) && !find(Children, each));
  const total = `${Keys.toLocaleString()}, with ${size({ Prefix: prefix, Keys, Bytes })}`;
  return [
    heading(`Keys: ${total}${Truncated ? " (the largest prefixes)" : ""}`),
    table(columns, Children, "Prefix", "No keys are visible."),
    others.length > 0 && [heading("Other quotas"), table(columns, others, "Prefix")],
  ];
}

/**
 * Reads a section, unless its `earlier` result is complete: counting the keys is costly.
 * @type {(earlier: Section | undefined, read: () => any) => Promise<Section>}
 */
async function readSection(earlier, read) {
  if (earlier && !earlier.needsRetry) return earlier;
  try {
    const data = await read();
    const needsRetry = data?.Members?.some((/** @type {Json} */ each) => each.Error);
    return { data, needsRetry, readAt: new Date() };
  } catch (error) {
    const { message: problem, status } = failureOf(error);
    return { problem, needsRetry: status !== 400 && status !== 403 };
  }
}

/** @type {(prefix: string, earlier?: Section[]) => Promise<object>} */
async function readUsage(prefix, earlier = []) {
  /** @type {(path: string, isWanted?: boolean) => () => unknown} */
  const operatorRead =
    (path, isWanted = true) =>
    () =>
      isWanted && may.readCluster ? getJson(path) : undefined;
  const readKeys = async () => ({
    ...(await getJson(`../usage/keys/${encode(prefix)}?limit=100`)),
    isMarked: await readMarks(),
  });
  const reads = [
    readKeys,
    ...["../quotas", "api/full-quotas?states"].map((path) => operatorRead(path)),
    ...["../limits", "../usage/cluster?limit=100"].map((path) => operatorRead(path, !prefix)),
  ];
  const sections = await Promise.all(reads.map((read, at) => readSection(earlier[at], read)));
  const [keys, quotas, full, limits, clients] = sections.map(({ data }) => data);
  const parent = prefix.replace(/[^/]*\/?$/, "");
  const hidden = hiddenBy("The quotas and the clients are", "operator:read");
  return {
    title: prefix || "Usage",
    parent: prefix && [`#usage/${encode(parent)}`, parent.slice(0, -1) || "Usage"],
    problem: [...new Set(sections.map(({ problem }) => problem))].join(" ").trim(),
    isCostly: true,
    readAt: sections[0].readAt,
    update: sections.some((each) => each.needsRetry) ? () => readUsage(prefix, sections) : null,
    body: () => [
      limits && limitTable(limits),
      keys && keyTables(prefix, keys, quotas, full),
      clients && clientTables(clients),
      !prefix && !may.readCluster && panel(message(hidden)),
    ],
  };
}

/** @param {string} prefix */
export const usageView = (prefix) => readUsage(prefix);
