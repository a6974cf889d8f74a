"""Range reads at old indexes, compared with a real etcd's at the revisions of the same random writes."""

import json
import random
from base64 import b64decode, b64encode
from collections import Counter
from typing import Any

import pytest

from tests.support.etcd import etcd_port
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica
from tests.support.seeds import BASE_SEED
from tests.support.server import Start
from tests.support.tiers import sized
from tests.support.waiting import until

__all__ = ["etcd_port"]

pytestmark = [
    pytest.mark.integration,
    pytest.mark.real_time,
]

FOLDERS = ["app/", "app/db/", "app-2/", "jobs/", "jobs/1/"]
KEYS = [folder + name for folder in FOLDERS for name in ("1", "10", "2", "host", "hosts")]
BUSY = ["jobs/1", "tick"]
PREFIXES = ["", "app", "app/h", "jobs/1", *FOLDERS]
WRITES_PER_ROUND = 100
READS_PER_ROUND = 30

Operation = tuple[str, str, str]
"""A verb of Consul's transactions, its key or prefix, and the value."""
Entry = tuple[str, str, int, int]
"""A key, its value, and kvnode's indexes of its creation and of its last write."""


def encoded(text: str) -> str:
    return b64encode(text.encode()).decode()


def etcd_range(prefix: str) -> dict[str, str]:
    """Return the range that ``etcdctl get --prefix`` requests."""
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1) if prefix else "\0"
    return {"key": encoded(prefix or "\0"), "range_end": encoded(end)}


def random_write(rng: random.Random, number: int) -> list[Operation]:
    """Return one operation, or several on distinct keys, as etcd requires of a transaction.

    Every value is new, because only etcd counts an identical put as a change.
    """
    if rng.random() < 0.45:
        return [(rng.choice(["set"] * 9 + ["delete"]), rng.choice(BUSY), f"v{number}")]
    tree = rng.choice(FOLDERS) if rng.random() < 0.15 else None
    keys = rng.sample(KEYS, rng.choice([0, 3] if tree else [1, 1, 1, 2, 8]))
    operations = [
        (rng.choice(["set", "set", "set", "delete"]), key, f"v{number}" * rng.choice([1, 1, 600]))
        for key in keys
        if not (tree and key.startswith(tree))
    ]
    return [*operations, ("delete-tree", tree, "")] if tree else operations


class Comparison:
    """Sends the same writes and reads to kvnode and to etcd."""

    def __init__(self, kvnode: Wire, etcd: Wire) -> None:
        self.kvnode, self.etcd = kvnode, etcd
        self.points: list[tuple[int, int]] = []
        """The index in kvnode and the revision in etcd after each write."""
        self._indexes: dict[int, int] = {}
        """The index of the write that created each of etcd's revisions."""

    async def _call_etcd(self, method: str, request: dict[str, Any]) -> Any:
        response = await self.etcd("POST", f"/v3/kv/{method}", json.dumps(request))
        assert response.status == 200, response.text
        return response.json

    async def write(self, operations: list[Operation]) -> None:
        verb, key, value = operations[0]
        if len(operations) > 1:
            body = [{"KV": {"Verb": v, "Key": k, "Value": encoded(x)}} for v, k, x in operations]
            response = await self.kvnode("PUT", "/v1/txn", json.dumps(body))
        elif verb == "set":
            response = await self.kvnode("PUT", f"/v1/kv/{key}", value)
        else:
            query = "?recurse" if verb == "delete-tree" else ""
            response = await self.kvnode("DELETE", f"/v1/kv/{key}{query}")
        assert response.status == 200, response.text
        requests = [
            {"requestPut": {"key": encoded(k), "value": encoded(x)}}
            if v == "set"
            else {"requestDeleteRange": {"key": encoded(k)} if v == "delete" else etcd_range(k)}
            for v, k, x in operations
        ]
        revision = int((await self._call_etcd("txn", {"success": requests}))["header"]["revision"])
        index = int(response.headers["x-kvnode-index"])
        self.points.append((index, revision))
        self._indexes.setdefault(revision, index)

    async def expected(self, prefix: str, revision: int) -> list[Entry]:
        found = await self._call_etcd("range", etcd_range(prefix) | {"revision": revision})
        return [
            (
                b64decode(one["key"]).decode(),
                one["value"],
                self._indexes[int(one["create_revision"])],
                self._indexes[int(one["mod_revision"])],
            )
            for one in found.get("kvs", [])
        ]

    async def listed(self, target: str) -> list[Any] | None:
        """Return the items of all pages of a list, or None for 410."""
        items, cursor = [], ""
        while True:
            response = await self.kvnode("GET", target + cursor)
            assert response.status in (200, 404, 410), response.text
            if response.status == 410:
                return None
            items += response.json if response.status == 200 else []
            if "x-kvnode-next-after" not in response.headers:
                return items
            cursor = f"&after={response.headers['x-kvnode-next-after']}"

    async def compare(self, rng: random.Random, index: int, revision: int) -> list[str]:
        """Read a random prefix in every way, and return the kind of each outcome."""
        prefix = rng.choice(PREFIXES)
        expected = await self.expected(prefix, revision)
        names = [key for key, *_ in expected]
        cut = [prefix + "".join(key[len(prefix) :].partition("/")[:2]) for key in names]
        pages = rng.choice(["", f"&limit={rng.randint(1, 6)}"])
        order, step = rng.choice([("", 1), ("&reverse", -1)])
        target = f"/v1/kv/{prefix}?as_of={index}{pages}{order}"
        outcomes = []
        for query, wanted, convert in (
            ("&recurse", expected, entry_of),
            ("&keys", names, str),
            ("&keys&separator=/", sorted(set(cut)), str),
        ):
            items = await self.listed(target + query)
            outcomes.append("gone" if items is None else "exact")
            if items is not None:
                assert list(map(convert, items)) == wanted[::step], target + query
        items = await self.listed(target + "&recurse&partial")
        assert items is not None, "these writes are too recent to be out of reach"
        known = [entry_of(one) for one in items if "Missing" not in one]
        assert known == [entry for entry in expected if entry in known][::step], target
        missing = [one.get("Key") for one in items if "Missing" in one]
        gaps = tuple(one["Prefix"] for one in items if "Prefix" in one)
        for key, *_ in set(expected) - set(known):
            assert key in missing or key.startswith(gaps), (target, key)
            outcomes.append("missing key" if key in missing else "gap")
        assert missing or outcomes[0] == "exact", target
        return outcomes + ["known in part"] * bool(missing and known)


def entry_of(item: dict[str, Any]) -> Entry:
    return item["Key"], item["Value"], item["CreateIndex"], item["ModifyIndex"]


def is_trimmed(replica: ObservedReplica) -> bool:
    meta, settings = replica.store.meta, replica.cluster.machines[0].settings
    return (
        meta.history_rows <= settings.history_entries_max * 17 // 16
        and meta.history_bytes <= settings.history_bytes_max * 17 // 16
    )


@pytest.mark.ci_cases(1)
@sized("rounds", 3, 150)
@pytest.mark.parametrize(
    "limits",
    [{}, {"history_entries_max": 120}, {"history_bytes_max": 40_000}],
    ids=["whole history", "few changes", "few bytes"],
)
async def test_past_equals_that_of_etcd_or_is_reported_missing(
    start: Start,
    etcd_port: int,
    limits: dict[str, int],
    rounds: int,
) -> None:
    node, rng = await start(replica=ObservedReplica(**limits)), random.Random(BASE_SEED)
    both = Comparison(node.wire, Wire("127.0.0.1", etcd_port))
    seen = Counter[tuple[str, str]]()
    try:
        for _ in range(rounds):
            for _ in range(WRITES_PER_ROUND):
                await both.write(random_write(rng, len(both.points)))
            await until(lambda: is_trimmed(node.replica), "the trim of the history")
            for _ in range(READS_PER_ROUND):
                index, revision = rng.choice(both.points[-rng.choice([30, 100, 100_000]) :])
                outcomes = await both.compare(rng, index, revision)
                place = "below" if index < node.replica.store.history_floor() else "window"
                seen.update((place, outcome) for outcome in outcomes)
    finally:
        await both.etcd.close()
    below = {"exact", "gone", "gap", "missing key", "known in part"} if limits else set()
    assert set(seen) == {("window", "exact"), *(("below", kind) for kind in below)}, seen
