// The usage view: keys and bytes by prefix, the client limits, and the costliest tokens and addresses of the whole cluster.

import { getJson, hashOf } from "./api.js";
import { make, sizeOf } from "./dom.js";
import { code, hiddenBy, link, message, panel, table } from "./page.js";
import { may } from "./permissions.js";
import { MASK, readMarks } from "./sensitive.js";

const encode = (prefix) => hashOf(prefix).slice(2);
const usageHash = (prefix) => `#usage/${encode(prefix)}`;
const number = (heading, field) => [heading, (row) => row[field].toLocaleString("en", { maximumFractionDigits: 1 }), "number"];
const heading = (text) => make("h2", {}, text);

const LOAD = [
  number("Cost", "Cost"), number("Reads/s", "ReadsPerSecond"), number("Writes/s", "WritesPerSecond"),
  ["Bytes/s", ({ BytesPerSecond }) => sizeOf(Math.round(BytesPerSecond)), "number"],
  number("Denied/s", "DeniedPerSecond"), number("Rejected/s", "RejectedPerSecond"),
  number("Connections", "Connections"), number("Watchers", "Watchers"),
];
const NODES_SHOWN = 3;

function details({ MainRequest, LastAddress, Nodes }) {
  const names = Nodes.slice(0, NODES_SHOWN).map(({ Node }) => Node).join(", ");
  const more = Nodes.length > NODES_SHOWN ? ` and ${Nodes.length - NODES_SHOWN} more` : "";
  return [MainRequest, `${LastAddress ? `from ${LastAddress} ` : ""}on ${names}${more}`].filter(Boolean).map((text) => code(text));
}

function tokenName({ Status, Description, Accessor }) {
  if (Status === "unknown") return ["Unknown tokens"];
  return [Status === "valid" ? Description : `${Description} (${Status})`, code(Accessor)];
}

function clientTables({ Members, Tokens, Addresses }) {
  const missing = Members.filter((member) => member.Error);
  const scope = missing.length ? `${Members.length - missing.length} of ${Members.length} members` : "all members";
  const token = ["Token", (row) => [...tokenName(row), ...details(row)], "name"];
  const address = ["Address", (row) => [row.Address, ...details(row)], "name"];
  const warnings = missing.map((member) => message(`The clients of ${member.Name} are not shown: ${member.Error}`));
  return [
    ...missing.length ? [heading("Missing members"), panel(...warnings)] : [],
    ...Tokens.length ? [heading(`Tokens on ${scope}`), table([token, ...LOAD], Tokens)] : [],
    heading(`Addresses on ${scope}`), table([address, ...LOAD], Addresses, "No clients."),
  ];
}

function limitTable(limits) {
  const client = ({ Kind, Client, Description }) => (Kind === "token" ? [Description || "Token", code(Client)] : Client);
  const rate = ({ RequestsPerSecond }) => `${RequestsPerSecond.toLocaleString("en")} request${RequestsPerSecond === 1 ? "" : "s"}/s per node`;
  return limits.length ? [heading("Client limits in force"), table([["Client", client, "name"], ["Limit", rate]], limits)] : [];
}

export async function usageView(prefix) {
  const failed = ({ message: text }) => [panel(message(text))];
  const quotas = may.readCluster ? await getJson("../quotas").catch(() => []) : [];
  const quotaOf = ({ Prefix }) => {
    const { MaxKeys = null, MaxBytes = null } = quotas.find((quota) => quota.Prefix === Prefix) ?? {};
    return [MaxKeys !== null && `${MaxKeys.toLocaleString()} keys`, MaxBytes !== null && sizeOf(MaxBytes)].filter(Boolean).join(", ");
  };
  let isSensitive = () => true;
  const sizeText = ({ Prefix, Keys, Bytes }) => (Keys === 1 && isSensitive(Prefix, !/[^/]$/.test(Prefix)) ? MASK : sizeOf(Bytes));
  const columns = [
    ["Prefix", ({ Prefix }) => link(Prefix.endsWith("/") && Prefix !== prefix ? usageHash(Prefix) : hashOf(Prefix), Prefix), "name"],
    number("Keys", "Keys"), ["Size", sizeText, "number"], ["Quota", quotaOf],
  ];
  const keyTable = ({ Keys, Bytes, Children, Truncated }) => [
    heading(`Keys: ${Keys.toLocaleString()}, with ${sizeText({ Prefix: prefix, Keys, Bytes })}${Truncated ? " (the largest prefixes)" : ""}`),
    table(columns, Children, "No keys are visible."),
    ...otherQuotas(Children),
  ];
  // The table of keys shows only one level of folders.
  const otherQuotas = (shown) => {
    const others = quotas.filter(({ Prefix }) => Prefix.startsWith(prefix) && !shown.some((row) => row.Prefix === Prefix));
    return others.length ? [heading("Other quotas"), table(columns, others)] : [];
  };
  const readAt = new Date();
  const readClients = async () => {
    if (prefix) return {};
    if (!may.readCluster) return { clients: [panel(message(hiddenBy("The quotas and the clients are", "operator:read")))] };
    return getJson("../usage/cluster?limit=100").then(
      (usage) => ({ clients: clientTables(usage), isPartial: usage.Members.some((member) => member.Error) }),
      (error) => ({ clients: failed(error), isPartial: true }));
  };
  const [limits, keys, first] = await Promise.all([
    prefix || !may.readCluster ? [] : getJson("../limits").then(limitTable, failed),
    getJson(`../usage/keys/${encode(prefix)}?limit=100`).then(async (usage) => {
      isSensitive = await readMarks();
      return keyTable(usage);
    }, failed),
    readClients(),
  ]);
  const parent = prefix.replace(/[^/]*\/?$/, "");
  const pageOf = ({ clients = [], isPartial }) => ({
    title: prefix || "Usage",
    parent: prefix && [usageHash(parent), parent.slice(0, -1) || "Usage"],
    isCostly: true,
    readAt,
    update: isPartial ? () => readClients().then(pageOf) : undefined, // without counting the keys again
    body: () => [...limits, ...keys, ...clients].map((section) => section.cloneNode(true)),
  });
  return pageOf(first);
}
