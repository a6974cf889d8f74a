"""Collects the state of a cluster without a leader's help, and explains its problems."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from kvnode.cli.connection import Cluster
from kvnode.client.routes import base_url
from kvnode.errors import KvnodeError, PermissionDenied

Pod = dict[str, Any]
"""One node in the response of ``/pods``. Older versions omit some fields."""

_LAG_MAX: Final = 1000
_FREE_FRACTION_MIN: Final = 0.1
_FREE_BYTES_ENOUGH: Final = 10 * 2**30
_ADDRESSES_MAX: Final = 16
_YIELDED: Final = "in favor of a second cluster"
"""Part of the problem that a node reports after its cluster has yielded to another one."""
_TLS_WORDS: Final = ("certificate", "speak TLS", "HTTPS server")
"""Parts of the messages that mean a server responded, but not with the expected TLS setup."""


class Problem(NamedTuple):
    """A problem and its remedy, as sentences."""

    summary: str
    action: str
    is_outage: bool = False
    """Whether the cluster cannot serve all requests."""


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The state of a cluster."""

    nodes: list[Pod] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    leader: str = ""


async def diagnose(cluster: Cluster) -> Diagnosis:
    """Query all addresses concurrently, so that a node that hangs does not delay the others.

    The first view that includes a leader is used, and otherwise the one that reaches the most nodes.
    """
    addresses = cluster.addresses[:_ADDRESSES_MAX]
    tasks = [asyncio.create_task(_view(replace(cluster, addresses=[a]))) for a in addresses]
    views = []
    try:
        for task in asyncio.as_completed(tasks):
            views.append(await task)
            if views[-1].leader:
                return views[-1]
    finally:
        for pending in tasks:
            pending.cancel()
        await asyncio.wait(tasks)
    if any(view.nodes for view in views):
        return max(views, key=lambda view: sum(node["reachable"] for node in view.nodes))
    return Diagnosis(problems=list(dict.fromkeys(p for view in views for p in view.problems)))


async def _view(cluster: Cluster) -> Diagnosis:
    """Return the cluster as one node sees it. Without access to ``/pods``, use its readiness probe."""
    address = str(base_url(cluster.addresses[0]).origin())
    async with cluster.client(patient=False) as kv:

        async def get(path: str, *query: tuple[str, str]) -> Any:
            return await kv.requester.request("GET", path, query, safe=True, retry=False)

        pods, ready = await asyncio.gather(
            get("/pods", ("format", "json")), get("/health/ready"), return_exceptions=True
        )
    if not isinstance(pods, BaseException):
        try:
            return analyze(pods.json())
        except (ValueError, KeyError, TypeError):
            pods = KvnodeError("the response is not from kvnode")
    if not isinstance(pods, KvnodeError):
        raise pods
    report = str(ready) if isinstance(ready, BaseException) else ready.text
    return Diagnosis(problems=list(problems_from_probe(address, report, pods)))


def problems_from_probe(address: str, report: str, error: KvnodeError) -> Iterator[Problem]:
    """Explain the ``report`` of a node's readiness probe, after ``/pods`` failed with ``error``."""
    if not report.startswith(("ready", "not ready")):
        action = "Start the node, or pass the address of another one with --http-addr."
        if any(word in str(error) for word in _TLS_WORDS):
            action = "The node is running. Check the scheme of --http-addr and the TLS options."
        yield Problem(f"{str(error).rstrip('.')}.", action, is_outage=True)
        return
    # A node stays ready for a while after it has lost its leader.
    failures = [
        line.partition(": ")[2]
        for line in report.splitlines()
        if line.startswith("FAIL") or "no leader known" in line
    ]
    if failures:
        action = "Check that a majority of the voters is running and can reach each other."
        if _YIELDED in report:
            action = "See Two clusters in docs/operations/disaster-recovery.md."
        yield Problem(f"{address}: {'; '.join(failures)}.", action, is_outage=True)
    if failures or isinstance(error, PermissionDenied):
        action = "With ACLs, set KVNODE_HTTP_TOKEN to a token with operator:read."
    else:
        action = "Try again with a longer --timeout, or query another node."
    yield Problem(f"The nodes cannot be listed: {error}.", action)


def analyze(pods: Sequence[Pod]) -> Diagnosis:
    """Find the leader and the problems in the response of ``/pods``."""
    total = voter_count(pods)
    # An unreachable address without a name is a leftover in --retry-join or DNS, which does no harm.
    nodes = [pod for pod in pods if pod["name"] or not total]
    nodes.sort(key=lambda pod: (not pod["name"], pod["name"], pod["address"]))
    members = [node for node in nodes if node.get("membership", "voter")]
    voters = [node for node in members if is_voter(node)]
    up = [node for node in voters if node["reachable"]]
    leaders = [node for node in up if node["role"] == "leader"]
    leader = max(leaders, key=lambda node: node["term"])["name"] if leaders else ""
    has_quorum = 2 * len(up) > total
    if conflict := _second_cluster(nodes):
        # The usual remedy for a missing leader, a recovery, would do harm here.
        leader = leader if has_quorum else ""
        others = [p for node in members for p in _node_problems(node, True, has_quorum=False)]
        others = [problem for problem in others if "a second cluster" not in problem.summary]
        return Diagnosis(nodes, [conflict._replace(is_outage=not leader), *others], leader)
    problems = [
        *_quorum_problems(total, voters, up, leader),
        *(p for node in nodes for p in _node_problems(node, bool(total), has_quorum=has_quorum)),
        *_differences([node for node in members if node["reachable"]]),
    ]
    return Diagnosis(nodes, problems, leader if has_quorum else "")


def voter_count(pods: Sequence[Pod]) -> int:
    """Return the number of voters. One whose address a new node has taken is not among ``pods``."""
    return int(pods[0].get("voters", sum(map(is_voter, pods))))


def is_voter(node: Pod) -> bool:
    """Whether a node counts toward the quorum."""
    default = "" if node["role"] == "read-replica" else "voter"
    return bool(node.get("membership", default) == "voter")


def _second_cluster(nodes: list[Pod]) -> Problem | None:
    """Explain that the nodes form several clusters, or that some have yielded to another cluster."""
    clusters: dict[str, list[Pod]] = {}
    for node in nodes:
        if node.get("cluster_id"):
            clusters.setdefault(node["cluster_id"], []).append(node)
    yielded = ", ".join(node["name"] for node in nodes if _YIELDED in node.get("problem", ""))
    if len(clusters) < 2 and not yielded:
        return None
    serving: list[str] = []
    idle: list[str] = []
    for members in clusters.values():
        has_leader = any(node["role"] == "leader" for node in members)
        (serving if has_leader else idle).append(", ".join(node["name"] for node in members))
    states = [f"the one on {names} serves" for names in serving]
    states += [f"the one on {names} does not serve" for names in idle]
    if yielded and len(serving) == 1:
        action = (
            f"Save the keys that you need from {yielded} with kvnode kv export --stale. Then "
            "restart each of those nodes with an empty data directory."
        )
    else:
        action = (
            "Delete no data yet. Start all servers, so that the clusters can decide which one continues. "
            "If they are meant to be separate, correct --retry-join."
        )
    return Problem(
        f"There is more than one cluster: {'; '.join(states)}.",
        f"{action} See Two clusters in docs/operations/disaster-recovery.md.",
    )


def _quorum_problems(
    total: int, voters: list[Pod], up: list[Pod], leader: str
) -> Iterator[Problem]:
    quorum = total // 2 + 1
    if not total:
        yield Problem(
            "This node does not belong to a cluster yet.",
            "Start all --bootstrap-expect nodes. Check --retry-join, the peer port, and that they share "
            "the CA and the peer secret.",
            is_outage=True,
        )
    elif len(up) < quorum:
        down = ", ".join(node["name"] for node in voters if node not in up) or "the missing voters"
        yield Problem(
            f"Quorum is lost: {len(up)} of {total} voters reachable, {quorum} needed. Writes and "
            "consistent reads fail.",
            f"Start or reconnect {quorum - len(up)} of {down}. If their data is gone for good, see "
            "kvnode operator recover --help.",
            is_outage=True,
        )
    elif not leader:
        yield Problem(
            "There is no leader, although a majority of the voters is reachable.",
            "An election takes a few seconds. If this persists, check the network between the voters, "
            "their disks and their CPU limits.",
            is_outage=True,
        )


def _node_problems(node: Pod, is_formed: bool, *, has_quorum: bool) -> Iterator[Problem]:
    name = node["name"] or node["address"]
    is_member = bool(node.get("membership", "voter"))
    if not node["reachable"]:
        action = "Start it, or read the last lines of its log."
        if has_quorum:
            action += f" If it is gone for good: kvnode operator raft remove-peer --name {name}"
        yield Problem(f"{name} is unreachable: {node['error']}.", action)
        return
    if node.get("problem"):
        is_disk = "volume" in node["problem"]
        action = "Delete keys or grow its volume." if is_disk else "Read its log for details."
        yield Problem(f"{name}: {node['problem'].rstrip('.')}.", action)
    elif _is_low_on_space(node):
        yield Problem(f"{name} has less than 10% of its volume free.", "Grow it, or delete data.")
    if is_formed and not is_member:
        action = "It may be joining. If this persists, its log gives the reason."
        yield Problem(f"{name} is running but is not a member of this cluster.", action)
    elif node["lag"] > _LAG_MAX:
        action = "It may be catching up. If the lag does not fall, check its disk and network."
        yield Problem(f"{name} is {node['lag']} entries behind.", action)


def _is_low_on_space(node: Pod) -> bool:
    free, size = node.get("free_bytes"), node.get("volume_bytes")
    return bool(
        size and free is not None and free < min(size * _FREE_FRACTION_MIN, _FREE_BYTES_ENOUGH)
    )


def _differences(reachable: list[Pod]) -> Iterator[Problem]:
    if len({node["digest"] for node in reachable if node["digest"]}) > 1:
        yield Problem(
            "The nodes' data differs at the same index.",
            "Save a snapshot, and compare the digests in /pods. Restart the node that differs with an "
            "empty data directory, and keep its old one for a bug report.",
        )
    versions = sorted({node["version"] for node in reachable if node.get("version")})
    if len(versions) > 1:
        yield Problem(
            f"The nodes run different versions: {', '.join(versions)}.",
            "Finish the upgrade; kvnode operator upgrade status shows its progress.",
        )
