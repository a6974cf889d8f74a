// Reads the cluster's members and derives the cluster's state from them.

import { getJson } from "./api.js";

const ROLES = { pre_candidate: "candidate" };

// Returns the `members` as the serving node reaches them, the `leader`, the number of further voter failures that
// the cluster survives (`tolerance`), and whether the members' data `differs`.
export async function readCluster() {
  const [members, { Servers: servers }] = await Promise.all([
    getJson("../pods?format=json"), getJson("../v1/operator/raft/configuration?stale"),
  ]);
  for (const member of members) {
    const server = servers.find(({ ID }) => ID === member.node_id);
    member.isVoter = Boolean(server?.Voter);
    if (!member.reachable) member.role = "unreachable";
    else if (server?.Voter === false && member.role !== "read-replica") member.role = "learner";
    else member.role = ROLES[member.role] ?? member.role;
    member.name ||= member.address;
  }
  const leader = members.find(({ role }) => role === "leader");
  const reachable = members.filter((member) => member.reachable);
  const quorum = Math.floor(servers.filter(({ Voter }) => Voter).length / 2) + 1;
  return {
    members,
    reachable,
    leader,
    quorum,
    tolerance: reachable.filter(({ isVoter }) => isVoter).length - quorum,
    differs: new Set(reachable.map(({ digest }) => digest).filter(Boolean)).size > 1,
  };
}

export const failureOf = ({ error, address }) => error.replace(`${address}: `, "").replace(/^\[Errno \d+\] /, "") || "no response";
