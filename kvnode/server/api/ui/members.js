// Reads the cluster's members and derives the cluster's state from them.

import { getJson } from "./api.js";

const ROLES = { pre_candidate: "candidate" };

// Returns the `members` as the serving node reaches them, the `leader`, the number of further voter failures that
// the cluster survives (`tolerance`), whether the members' data `differs`, and the `problems`, `warnings` and
// `notes` of `kvnode status`. A member that is not `reachable` by a new connection may still be `up` in Raft's view.
export async function readCluster() {
  // Unlike the Raft configuration, this route is served however long the cluster has been without a leader.
  const { members, problems, warnings = [], notes = [], tolerance, leader: leaderName } = await getJson("api/cluster");
  for (const member of members) {
    member.isVoter = member.membership === "voter";
    if (!member.role) member.role = member.up ? "connected" : "unreachable";
    else if (member.membership === "learner") member.role = "learner";
    else member.role = ROLES[member.role] ?? member.role;
    member.name ||= member.address;
  }
  const leader = members.find(({ role, name }) => role === "leader" && name === leaderName);
  const reachable = members.filter((member) => member.reachable);
  const up = members.filter((member) => member.up || member.reachable);
  const voters = members[0]?.voters ?? 0;
  const quorum = Math.floor(voters / 2) + 1;
  return {
    members,
    problems,
    warnings,
    notes,
    reachable,
    up,
    leader,
    quorum,
    tolerance,
    differs: new Set(reachable.map(({ digest }) => digest).filter(Boolean)).size > 1,
  };
}

export const failureOf = ({ error, address }) => error.replace(`${address}: `, "").replace(/^\[Errno \d+\] /, "") || "no response";
