"""Checks the cluster's guarantees at the end of a chaos run, after all faults have been healed."""

import base64
import json
import time
from collections.abc import Sequence
from typing import Any

from tests.support.chaos.workload import Listing, Workload, shared_keys, written
from tests.support.linearizability.linearizability import Verdict, check
from tests.support.linearizability.operations import Operation
from tests.support.processes import Cluster, Node
from tests.support.waiting import HANG_S, until

CLOSING_TIMEOUT_S = 90.0
_ALARMS = frozenset({"callback_failed", "http_request_failed", "http_request_hit_fatal_error"})


async def healthy(cluster: Cluster, timeout_s: float = CLOSING_TIMEOUT_S) -> None:
    """Wait until every node is ready and a voter in the same cluster. Fail if a node has exited."""

    async def all_vote() -> bool:
        leader = await cluster.leader()
        members = await cluster.members(leader)
        names = sorted(member["Node"] for member in members)
        return names == sorted(node.name for node in cluster.nodes) and all(
            member["Voter"] for member in members
        )

    await cluster.ready(timeout_s)
    await cluster.until(all_vote, "every node is a voter", timeout_s)
    for node in cluster.nodes:  # ``ready`` omits a node that has exited, and it remains a voter
        assert node.is_running, f"{node.name} is not running\n{node.tail()}"


async def digests_equal(
    cluster: Cluster, timeout_s: float = HANG_S, *, no_stale_addresses: bool = False
) -> dict[str, Any]:
    """Wait until all nodes report a digest of their applied state, and compare the digests (RC-74).

    A busy node may respond late and is polled again. Differing digests fail immediately.

    Args:
        cluster: A cluster in which all nodes are running.
        timeout_s: Time allowed for all nodes to respond.
        no_stale_addresses: Also require that no unreachable address is listed, such as a node's old one.
    """
    found: list[dict[str, Any]] = []

    async def comparable() -> bool:
        nonlocal found
        pods = await cluster.pods(cluster.nodes[0])
        assert len({pod["digest"] for pod in pods} - {""}) <= 1, f"the data differs: {pods}"
        found = [pod for pod in pods if pod["reachable"]]
        complete = len(found) == len(cluster.nodes) and all(pod["digest"] for pod in found)
        return complete and not (no_stale_addresses and len(pods) > len(found))

    await cluster.until(comparable, "all nodes report a digest", timeout_s)
    assert len({pod["digest_index"] for pod in found}) == 1, found
    return {"digest": found[0]["digest"], "index": found[0]["digest_index"]}


async def final_reads(cluster: Cluster, load: Workload) -> dict[str, dict[str, Any]]:
    """Read all keys linearizably from each node, add the reads to the history, and return them."""
    dumps = {}
    for node in cluster.nodes:
        called = time.monotonic()
        dumps[node.name] = await _everything(cluster, node)
        returned = time.monotonic()
        for epoch in range(1, load.epochs + 1):
            for key in shared_keys(epoch):
                item = dumps[node.name].get(key)
                value, index = (None, None) if item is None else (item[0], item[1])
                load.recorder.operations.append(
                    Operation(node.name, "read", key, called, returned, value, index=index)
                )
    return dumps


async def _everything(cluster: Cluster, node: Node) -> dict[str, tuple[str, int]]:
    return {
        item["Key"]: (base64.b64decode(item["Value"] or "").decode(), int(item["ModifyIndex"]))
        for item in json.loads(await cluster.read(node, "/v1/kv/?recurse") or "[]")
    }


def check_ledger(load: Workload, found: dict[str, tuple[str, int]], where: str) -> None:
    """Check that all acknowledged ledger writes are present, and only attempted ones (RC-1)."""
    lost = [key for key in load.ledger if key not in found]
    assert not lost, f"{where}: {len(lost)} acknowledged writes are lost: {lost[:5]}"
    attempted = load.ledger | load.in_doubt
    for key, (value, _) in found.items():
        if key.startswith("w/"):
            assert attempted.get(key) == value, f"{where}: {key} holds {value!r:.80}"


def check_listings(listings: Sequence[Listing], operations: Sequence[Operation]) -> None:
    """Check that each listing is a consistent snapshot.

    The snapshot's index is at least the highest ModifyIndex in the listing, so the listing must reflect
    every write to the epoch's keys up to that index.
    """
    writes_of = written(operations)
    for listing in listings:
        moment = max(listing.found.values(), default=0)
        for key in shared_keys(listing.epoch):
            shown = listing.found.get(key)
            before = [op for op in writes_of(key) if (op.index or 0) <= moment]
            if not before:
                continue
            last = before[-1]
            if last.kind == "set":
                # A later write with an unknown outcome may have replaced or deleted the key.
                assert shown is None or shown >= (last.index or 0), (
                    f"a list of index {moment} or later shows {key} at {shown}, but {last}"
                )
            else:
                assert shown is None or shown > (last.index or 0), (
                    f"a list of index {moment} or later shows {key} at {shown}, but {last}"
                )


def check_history(operations: Sequence[Operation]) -> dict[str, Any]:
    """Check that the history is linearizable, and fail with an explanation if not (RC-58)."""
    began = time.monotonic()
    report = check(operations)
    assert report.verdict is Verdict.LINEARIZABLE, f"{report.verdict}: {report.explanation}"
    return {"checked": len(operations), "check_s": round(time.monotonic() - began, 2)}


def check_logs(cluster: Cluster) -> None:
    """Check that no node logged an internal error, a broken invariant or a traceback."""
    for node in cluster.nodes:
        for event in node.events():
            assert event["event"] not in _ALARMS, f"{node.name}: {event}"
            reason = event.get("reason", "")
            assert reason not in {"InvariantBroken", "CorruptLog"}, f"{node.name}: {event}"
        text = node.log.read_text(errors="replace")
        assert "Traceback" not in text, f"{node.name}: {text[text.index('Traceback') :][:2000]}"


def _differences(dumps: Sequence[dict[str, tuple[str, int]]]) -> list[str]:
    keys = sorted({key for dump in dumps for key in dump})
    return [
        f"{key}: {[found and (found[0][:20], found[1]) for found in shown]}"
        for key in keys
        if len(set(shown := [dump.get(key) for dump in dumps])) > 1
    ][:10]


async def check_guarantees(cluster: Cluster, load: Workload) -> dict[str, Any]:
    """Check all guarantees after the faults have ended, and return statistics to print.

    Raises:
        AssertionError: A guarantee was violated.
    """
    await healthy(cluster)
    differing: list[str] = []

    async def nodes_agree() -> bool:
        """A write whose client timed out may still be applied between the reads of two nodes."""
        dumps = await final_reads(cluster, load)
        for name, found in dumps.items():
            check_ledger(load, found, name)
        differing[:] = _differences(list(dumps.values()))
        return not differing

    await until(nodes_agree, lambda: f"the nodes agree on {differing}")
    figures = await digests_equal(cluster)
    figures |= check_history(load.recorder.operations)
    check_listings(load.listings, load.recorder.operations)
    check_logs(cluster)
    assert not load.surprises, f"{len(load.surprises)} unexpected responses: {load.surprises[:5]}"
    return figures
