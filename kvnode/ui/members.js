// The member cards and the cluster health indicator at the top of the page.

import { apiRequest, leaderSeen } from "./api.js";
import { $, make, redraw } from "./dom.js";

const ROLES = { pre_candidate: "candidate" };

function memberCard(pod) {
  const role = pod.reachable ? ROLES[pod.role] ?? pod.role : "unreachable";
  const card = make("article", { className: `card ${role}` });
  const version = pod.reachable && pod.version ? ` · ${pod.version}` : "";
  card.append(
    make("header", {},
      make("strong", { textContent: pod.name || "unknown", title: pod.name }),
      make("span", { className: "spacer" }),
      make("span", { className: `tag ${role}`, textContent: role })),
    make("div", { className: "address", textContent: pod.address + version, title: pod.node_id }));
  if (!pod.reachable) {
    card.append(make("div", { className: "quiet", textContent: pod.error.replace(`${pod.address}: `, "").replace(/^\[Errno \d+\] /, "") || "no response" }));
    return card;
  }
  const numbers = make("div", { className: "numbers" });
  for (const label of ["term", "applied", "lag", "keys"]) numbers.append(make("span", { textContent: label }));
  for (const value of [pod.term, pod.applied_index, pod.lag, pod.keys]) {
    numbers.append(make("b", { textContent: value.toLocaleString() }));
  }
  card.append(numbers);
  return card;
}

function drawHealth(pods) {
  const reachable = pods.filter((pod) => pod.reachable);
  const leader = reachable.find((pod) => pod.role === "leader");
  const pill = $("health");
  const digests = new Set(reachable.map((pod) => pod.digest).filter(Boolean));
  if (!leader) [pill.className, pill.textContent] = ["pill bad", "no leader"];
  else if (digests.size > 1) [pill.className, pill.textContent] = ["pill bad", "data mismatch"];
  else if (reachable.length < pods.length) {
    [pill.className, pill.textContent] = ["pill warn", `${reachable.length} of ${pods.length} reachable`];
  } else [pill.className, pill.textContent] = ["pill good", "healthy"];
  const compared = reachable.find((pod) => pod.digest);
  $("verdict").textContent = digests.size > 1
    ? "Members have different data at the same index. Check their logs before you take any other action."
    : compared && reachable.length > 1 ? `Data is identical on all reachable members at index ${compared.digest_index.toLocaleString()}.` : "";
}

// The members and the health indicator are hidden if ACLs deny access to them.
function show(allowed) {
  $("members-box").hidden = $("health").hidden = !allowed;
}

// Returns the error, or null on success, like `loadSessions` and `loadCatalog`.
export async function loadMembers() {
  try {
    const [pods, { Servers: servers }] = await Promise.all([
      apiRequest("GET", "../pods?format=json").then((response) => response.json()),
      apiRequest("GET", "../v1/operator/raft/configuration?stale").then((response) => response.json()),
    ]);
    for (const pod of pods) {
      const server = servers.find(({ ID }) => ID === pod.node_id);
      if (server?.Voter === false && pod.role !== "read-replica") pod.role = "learner";
    }
    show(true);
    redraw($("members"), ...pods.map(memberCard));
    drawHealth(pods);
    if (pods.some((pod) => pod.role === "leader")) leaderSeen();
  } catch (error) {
    show(error.status !== 403);
    $("health").className = "pill bad";
    $("health").textContent = error.message;
    return error;
  }
  return null;
}
