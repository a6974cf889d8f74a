// The cluster view: members, leadership transfer and snapshot download.

import { apiRequest } from "./api.js";
import { button, counted, make, perform, saveFile, sizeOf, toast } from "./dom.js";
import { failureOf, readCluster } from "./members.js";
import { badge, code, hiddenBy, message, panel, quiet, table, tile } from "./page.js";
import { may } from "./permissions.js";

const SNAPSHOT_TIMEOUT_MS = 600_000; // the node builds the archive before it responds
const LEVELS = { leader: "accent", follower: "passing", "read-replica": "passing", unreachable: "critical" };

export const memberId = ({ node_id: id, address }) => id || address;
export const roleBadge = ({ role }) => badge(`role ${LEVELS[role] ?? "warning"}`, role);
export const numberColumn = (heading, field) => [heading, (member) => (member.reachable ? member[field].toLocaleString() : ""), "number"];

export function clusterTiles({ members, problems, reachable, up, leader, quorum, tolerance }, href) {
  const margin = tolerance < 0 ? `${counted(quorum, "voter")} needed for a quorum`
    : tolerance ? `tolerates ${counted(tolerance, "failure")}` : "tolerates no failure";
  const level = tolerance < 0 ? "critical" : problems.length || reachable.length < members.length ? "warning" : "passing";
  return [
    tile("Leader", leader?.name ?? "none", leader ? `term ${leader.term.toLocaleString()}` : "writes fail", { href, level: leader ? "" : "critical" }),
    tile("Members", `${up.length} of ${members.length}`, margin, { href, level }),
  ];
}

function dataTile({ reachable, differs }) {
  const compared = reachable.length > 1 && reachable.find(({ digest }) => digest);
  if (differs) return tile("Replicas", "differ", "check the members' logs first", { level: "critical" });
  if (!compared) return tile("Replicas", "not compared", reachable.length > 1 ? "no common index" : "only one is reachable");
  return tile("Replicas", "identical", `compared at index ${compared.digest_index.toLocaleString()}`, { level: "passing" });
}

const transfer = ({ name, node_id: id }) => perform(
  `Transfer leadership to ${name}? Requests wait until it has taken over.`,
  () => apiRequest("POST", `../v1/operator/raft/transfer-leader?id=${encodeURIComponent(id)}`),
  `Transferred leadership to ${name}.`);

// The download is unconfirmed, so that it does not silence the alert for missing scheduled backups.
async function downloadSnapshot() {
  toast("Saving a snapshot…");
  try {
    const response = await apiRequest("GET", "../v1/snapshot?unconfirmed", { timeoutMs: SNAPSHOT_TIMEOUT_MS });
    const archive = await response.blob();
    const name = `kvnode-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}Z.snap`;
    saveFile(archive, name);
    toast(`Downloaded ${name} (${sizeOf(archive.size)}).`);
  } catch (error) {
    toast(`The snapshot was not saved: ${error.message}`, true);
  }
}

export async function clusterView() {
  const frame = { title: "Cluster", actions: may.writeAcls ? [button("Download snapshot", downloadSnapshot, "primary")] : [] };
  if (!may.readCluster) return { ...frame, body: () => [panel(message(hiddenBy("The members are", "operator:read")))] };
  const cluster = await readCluster();
  const canLead = (member) => may.writeCluster && cluster.leader && member.isVoter && member.reachable && member.role === "follower";
  const columns = [
    ["Member", ({ name, node_id: id }) => make("span", { title: id }, name), "name"],
    ["Role", roleBadge],
    ["Peer address", ({ address }) => code(address)],
    ["Version", (member) => (member.reachable ? member.version : quiet(failureOf(member)))],
    numberColumn("Term", "term"), numberColumn("Applied index", "applied_index"), numberColumn("Lag", "lag"), numberColumn("Keys", "keys"),
    ["", (member) => (canLead(member) ? button("Make leader", () => transfer(member), "", `Make leader: ${member.name}`) : ""), "buttons"],
  ];
  return {
    ...frame,
    body: () => [make("div", { className: "tiles" }, ...clusterTiles(cluster), dataTile(cluster)), table(columns, cluster.members, memberId, "No members.")],
  };
}
