"""Random logs of the commands whose work grows with the data. Few names are used, so that they collide."""

import random

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.idempotency import Idempotent, ReapIdempotencyKeys
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_expiry import KvExpire
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.commands.retention_plan import RetentionPlan
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvPut,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, Check, Node, Service
from kvnode.server.core.store.encoding.history import STAMP_TIME
from kvnode.server.core.store.encoding.records import DELETE, RELEASE

SESSIONS = [f"{number:08d}-0c4d-4a44-8e0e-5d6f3f1f0a77" for number in range(6)]
PREFIXES = [b"", b"a/", b"a/b/", b"b/", b"c"]
NODES = ["n1", "N2"]


def entries(seed: int, count: int, level: int = 0) -> list[tuple[int, Command | None]]:
    """Return a random log for a feature level, starting at index 1."""
    rng = random.Random(seed)
    first: list[Command | None] = [TrimHistory(0, True, rng.choice((300, 3000, 1 << 20)))]
    first += [RaiseLevel(level)] if level else []
    first += [Register(name, Node("", name, "10.0.0.1")) for name in NODES]
    drawn = [_draw(rng, index) for index in range(len(first) + 1, count + 1)]
    for at in range(0, len(drawn), 20) if level >= 3 else ():
        drawn[at] = SetQuota(
            rng.choice(PREFIXES), rng.choice((None, 4, 99)), rng.choice((None, 300))
        )
    log = list(enumerate(first + drawn, 1))
    return [(index, _with_plan(rng, index, each)) for index, each in log] if level >= 4 else log


def _with_plan(rng: random.Random, index: int, command: Command | None) -> Command | None:
    """Give most trims an arbitrary plan, and replace some other entries with such trims."""
    if isinstance(command, Register) and command.service is not None:
        command = TrimHistory(max(0, index - rng.randrange(1, 20)), True, 3000)
    if not isinstance(command, TrimHistory) or index < 3 or rng.random() < 0.01:
        return command
    plan = RetentionPlan(
        tuple((at, rng.randrange(5)) for at in range(index) if rng.random() < 0.8),
        tuple((rng.randrange(5), rng.randrange(index)) for _ in range(rng.random() < 0.2)),
        tuple(rng.sample(range(index), 2)),
        rng.randrange(index) // 8,
    )
    return command._replace(recording=command.recording or rng.random() < 0.7, plan=plan)


def stamps(log: list[tuple[int, Command | None]]) -> dict[int, bytes]:
    """Return a stamp for each entry, with the index as its time."""
    return {index: STAMP_TIME.pack(index) for index, _ in log}


def _draw(rng: random.Random, index: int) -> Command | None:
    key = rng.choice(PREFIXES) + b"%d" % rng.randrange(12)
    value = bytes(rng.choice((0, 5, 60)))
    if rng.random() < 0.6:
        return rng.choice(
            (
                KvSet(key, value, rng.randrange(3)),
                KvSet(key, value, rng.randrange(3)),
                KvLock(key, value, rng.choice(SESSIONS), 0, index - 1),
                KvPut(key, value, ttl_ns=rng.choice((0, 10**9))),
                _session(rng),
                _registration(rng),
            )
        )
    return _long(rng, index, key)


def _session(rng: random.Random) -> Command:
    checks = rng.choice(((), ("of node",), ("c1",)))
    behavior = rng.choice((RELEASE, DELETE))
    delay_ns = rng.choice((0, 10**9))
    who, node = rng.choice(SESSIONS), rng.choice(NODES)
    return SessionCreate(who, "", node, delay_ns, behavior, "", 0, checks, (), checked=True)


def _registration(rng: random.Random) -> Command:
    node, number = rng.choice(NODES), rng.randrange(4)
    service = Service(node, f"web-{number}", rng.choice(("web", "api")))
    status = rng.choice((PASSING, PASSING, CRITICAL))
    checks = (
        Check(node, f"c{number}", "c", status, service_id=service.service_id, is_local=True),
        Check(node, "of node", "c", status, type="ttl", is_local=True),
    )
    record = Node("", node, rng.choice(("10.0.0.1", "10.0.0.2")))
    replace = rng.random() < 0.3
    return Register(node, record, service, checks[: rng.randrange(3)], replace_checks=replace)


def _long(rng: random.Random, index: int, key: bytes) -> Command | None:
    upto = max(0, index - rng.randrange(1, 30))
    prefix, other = rng.sample(PREFIXES, 2)
    tree = KvDeleteTree(prefix)
    ops = (
        TxnOp(Verb.SET, key, b"t"),
        TxnOp(Verb.DELETE_TREE, prefix),
        TxnOp(Verb.SET, key, b"u"),
        TxnOp(rng.choice((Verb.GET_OR_EMPTY, Verb.CHECK_NOT_EXISTS)), key),
    )
    node = rng.choice(NODES)
    copy = KvCopy(
        *(prefix, other, True, rng.random() < 0.5, rng.random() < 0.8, None),
        keys_max=40, bytes_max=1 << 16, key_bytes_max=12,
    )  # fmt: skip
    once = Idempotent(
        b"%d" % rng.randrange(9), bytes(16), 4, 1000, rng.choice((tree, copy, KvDelete(key)))
    )
    return rng.choice(
        (
            None,
            tree,
            copy,
            once,
            Txn(ops, 1 << 16),
            SessionDestroy(rng.choice(SESSIONS)),
            SessionDestroy(rng.choice(SESSIONS)),
            TrimHistory(upto, rng.random() < 0.9, rng.choice((300, 1 << 20))),
            ReapTombstones(upto),
            ReapLockDelays(upto),
            ReapIdempotencyKeys(upto),
            KvExpire(tuple((key[:-1] + b"%d" % n, index - n) for n in range(1, 9))),
            UpdateCheck(node, "of node", "ttl", rng.choice((PASSING, CRITICAL)), ""),
            Deregister(node, rng.choice(("", "web-1")), rng.choice(("", "of node"))),
        )
    )
