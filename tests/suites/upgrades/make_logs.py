"""Freezes the logs of a feature level: ``python -m tests.suites.upgrades.make_logs``.

The script stores the encoded entries in ``logs/``, together with the outcomes that the previous release
computes for them. It never changes an existing file. Each level's random log builds on the level below.
"""

import lzma
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgpack

from kvnode.server.core.store.admin_log import MAINTENANCE_KIND, AdminChange, Author
from kvnode.server.core.store.commands.acl import AclPut, AclWrite, Permitted
from kvnode.server.core.store.commands.admin_changes import RecordChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.client_limit import SetClientLimit
from kvnode.server.core.store.commands.cluster import (
    AutopilotSet,
    EventFire,
    RaiseLevel,
    RecordBackup,
)
from kvnode.server.core.store.commands.cluster_node import SetProbers
from kvnode.server.core.store.commands.handover import HandOver, TakeBack
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_batch import KeyWrite, KvBatch
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.kv_expiry import KvCountdowns
from kvnode.server.core.store.commands.probe_report import ReportProbe
from kvnode.server.core.store.commands.purge import ExpireValues, PurgeHistory
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.commands.retention import RetentionPlan
from kvnode.server.core.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.commands.use import RecordUse
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    MEMBER_SERVICE,
    AnyRecord,
    Check,
    CheckDefinition,
    Node,
    Service,
)
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.replication.replica.codec import encode, stamp_prefix
from tests.suites.upgrades.applied import FOLDER
from tests.support import released
from tests.support.store.random_entries import entries

APPLIED = Path(__file__).with_name("applied.py")
SEEDS = 20
ENTRIES = 400

Log = list[tuple[int, "Command | None"]]


def random_log(seed: int) -> Log:
    """Return random entries, including some kinds that ``tests/support/store/random_entries.py`` omits.

    That module generates only commands of the first release, because newer ones need a higher feature
    level.
    """
    rng = random.Random(seed)
    found: Log = []
    for index, other in entries(seed, ENTRIES):
        command = other
        kind = rng.random() if index > 3 else 1.0
        if kind < 0.05:
            command = KvAdd(b"a/%d" % rng.randrange(12), rng.randrange(-9, 9), None, 0)
        elif kind < 0.08:
            command = EventFire(f"{index:036}", "deploy", b"payload")
        elif kind < 0.1:
            command = AutopilotSet(True, index, 250, 0, 10**9, "", False, "", None)
        found.append((index, command))
    return found


def large_log(keys: int, history_bytes: int) -> Log:
    """Return a log that copies, moves and deletes large trees, and releases many locks at once."""
    session = f"{1:036}"
    first: list[Command] = [
        TrimHistory(0, True, history_bytes),
        SessionCreate(session, "", "n1", 10**9, 1, "", 0, (), ()),
        *(
            KvSet(b"a/%05d" % number, b"%d" % number * 9)
            for number in range(0, 60_000, 60_000 // keys)
        ),
        *(KvLock(b"held/%05d" % number, b"", session) for number in range(keys // 10)),
        KvCopy(b"a/0", b"b/0", True, False, False, None, keys, 1 << 30, 99),
        KvCopy(b"a/1", b"c/1", True, True, False, None, keys, 1 << 30, 99),
        KvDeleteTree(b"a/"),
        SessionDestroy(session),
        KvDeleteTree(b""),
        KvSet(b"after", b"all"),
    ]
    return list(enumerate(first, 1))


def beyond_limits() -> Log:
    """Return commands that 0.2.0 added, and records that it accepted but that exceed current limits."""
    tags = tuple(f"tag-{number}" for number in range(5000))
    service = Service("n1", "web", "w" * 5000, tags, meta=(("k", "v" * 70_000),))
    checks = tuple(
        Check(
            "n1",
            f"check-{number}",
            "c",
            service_id="web",
            definition=CheckDefinition(tcp_use_tls=True),
        )
        for number in range(100)
    )
    reserved = Check("n1", "_node_maintenance", "c", service_id="web")
    commands: list[Command] = [
        RaiseLevel(1),
        AclWrite(0, (AclPut("policy", "p", b"{}"),)),
        Permitted(2, KvSet(b"a", b"permitted")),
        AclWrite(2, (AclPut("query", "q", b"{}"),)),
        Permitted(2, KvSet(b"a", b"checked before the query was written")),
        AclWrite(2, (), (("policy", "p"),)),
        AclWrite(4, (), (("policy", "p"),)),
        Register("n1", Node("", "n1", "192.0.2.1"), service, checks),
        Register("n1", None, service._replace(tags=tags * 2), (reserved,)),
        Txn((TxnOp(Verb.SET, b"", record=AnyRecord(service=service)), TxnOp(Verb.GET_TREE, b"")), 1 << 20),
        Txn((TxnOp(Verb.SET, b"b", b"2"), TxnOp(Verb.GET_TREE, b"")), 1),
        SessionCreate(f"{1:036}", "s" * 66_000, "n1", 10**9, 1, "", 0, (), ()),
    ]  # fmt: skip
    return list(enumerate(commands, 1))


def level_one(seed: int) -> Log:
    """Return a random log at feature level 1."""
    return [(1, RaiseLevel(1)), *random_log(seed)[1:]]


def level_two(seed: int) -> Log:
    """Return a random log at feature level 2, in which some entries are commands that 0.3.0 added."""
    rng = random.Random(seed)
    check = Check("n1", "c", "c", definition=CheckDefinition(grpc="a:1", grpc_use_tls=True))
    operations = (TxnOp(Verb.SET, b"b", b"2"), TxnOp(Verb.GET_TREE, b""))
    log: Log = [(1, RaiseLevel(2))]
    for index, command in random_log(seed)[1:]:
        key = b"a/%d" % rng.randrange(12)
        added = (
            PurgeHistory(key),
            PurgeHistory(key[:3], True),
            RecordBackup(index),
            Permitted(index - 1, KvSet(key, b"signed"), b"a" * 16),
            Txn(operations, 200, hidden=((b"a/", b"a0"),)),
            Register("n1", Node("", "n1", "192.0.2.1"), None, (check,)),
        )
        log.append((index, rng.choice(added) if rng.random() < 0.15 else command))
    return log


def level_three(seed: int) -> Log:
    """Return a random log at feature level 3, in which quotas count keys and reject some writes."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(3))]
    for index, command in level_two(seed)[1:]:
        prefix = rng.choice((b"", b"a/", b"a/1", b"b"))
        quota = SetQuota(prefix, rng.choice((None, 3, 99)), rng.choice((None, 200, 1 << 20)))
        log.append((index, quota if rng.random() < 0.05 else command))
    return log


def level_four(seed: int) -> Log:
    """Return a random log at feature level 4, with batches, retention and the cluster's own services."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(4))]
    for index, command in level_three(seed)[1:]:
        key = b"a/%d" % rng.randrange(12)
        name = f"web-{rng.randrange(3)}"
        upto = max(0, index - 10)
        plan = RetentionPlan(
            retain=tuple((at, rng.randrange(5)) for at in range(max(1, upto - 20), upto, 2)),
            evict=((rng.randrange(5), index // 2),),
        )
        added = (
            KvBatch((KeyWrite(key, 0, b"batch"), KeyWrite(b"b/%d" % index, 0, b"", 7, 10**9))),
            TrimHistory(upto, plan=plan),
            RecordUse("cluster"),
            SetProbers(("n1", "n2")[: rng.randrange(3)]),
            Register("n1", Node("", "n1", "192.0.2.1"), Service("n1", name, "web")),
            HandOver("n1", (name,), is_last=rng.random() < 0.3),
            TakeBack("n1", name),
            SessionCreate(f"{index:036}", "", "n1", 0, RELEASE, "", 0, (), (), True, True),
            Permitted(index - 1, KvSet(key, b"signed"), b"a" * 16, b"author"),
        )
        log.append((index, rng.choice(added) if rng.random() < 0.25 else command))
    return log


def level_five(seed: int) -> Log:
    """Return a random log at feature level 5, with shared IDs, probe reports and protected sessions."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(5))]
    session = f"{0:036}"
    registered_at = 0
    for index, command in level_four(seed)[1:]:
        sender = f"192.0.2.{rng.randrange(3)}"
        name = f"web-{rng.randrange(3)}"
        status = rng.choice(("passing", "critical"))
        service = Service(CLUSTER_NODE, name, name, address=sender, source=sender)
        check = Check(CLUSTER_NODE, "beat", "c", status, service_id=name, type="ttl", is_local=True)
        unbound = check._replace(service_id="", source=sender)
        local = Service("n1", name, name, via_cluster=True)
        upto = max(0, index - 10)
        plan = RetentionPlan(
            retain=tuple((at, rng.randrange(5)) for at in range(max(1, upto - 20), upto)),
            surplus=tuple(range(1, upto, 3)),
        )
        lock = KvLock(b"a/%d" % rng.randrange(12), b"", session)
        added = (
            Register(CLUSTER_NODE, None, service, (check,), keep_status=True, sender=sender),
            Register(CLUSTER_NODE, None, None, (unbound,), sender=sender),
            Register("n1", None, local, (check._replace(node="n1"),), sender=sender),
            Deregister(CLUSTER_NODE, name, sender=sender),
            ReportProbe("beat", status, "output", "n1", registered_at),
            TrimHistory(upto, plan=plan),
            Permitted(index - 1, lock, write_bounds=(b"a/", b"a/5")),
        )
        chosen = rng.choice(added) if index > 3 and rng.random() < 0.4 else command
        if chosen in added[:2]:
            registered_at = index
        elif isinstance(chosen, SessionCreate):
            session = chosen.session_id
        log.append((index, chosen))
    return log


def level_six(seed: int) -> Log:
    """Return a random log at feature level 6, with the owners of IDs and a queue of folders."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(6))]
    for index, command in level_five(seed)[1:]:
        chosen = command
        if isinstance(command, Register) and rng.random() < 0.5:
            owners = (("service", b"web-%d" % rng.randrange(3)),)
            chosen = Permitted(index - 1, command, owners=owners)
        elif index > 3 and rng.random() < 0.15:
            folder = b"runs/%d/" % rng.randrange(30)
            chosen = rng.choice((KvSet(folder + b"state", b"to do"), KvDeleteTree(folder)))
        log.append((index, chosen))
    return log


def level_seven(seed: int) -> Log:
    """Return a random log at feature level 7, with client limits and the creators of sessions."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(7))]
    for index, command in level_six(seed)[1:]:
        chosen = command
        address = f"192.0.2.{rng.randrange(3)}"
        if isinstance(command, SessionCreate):
            chosen = command._replace(via="n1", address=address, accessor=rng.choice(("", "a")))
        elif isinstance(command, SessionDestroy):
            chosen = command._replace(if_no_keys=rng.random() < 0.5)
        elif index > 3 and rng.random() < 0.05:
            chosen = SetClientLimit(address, rng.choice(("", "a")), rng.choice((0, 100, 2500)))
        log.append((index, chosen))
    return log


def level_eight(seed: int) -> Log:
    """Return a random log at feature level 8, with deadlines, expired values and administrative changes."""
    rng = random.Random(seed)
    log: Log = [(1, RaiseLevel(8))]
    remote = Check("n1", "c", "c", definition=CheckDefinition(tcp="a:1", is_remote=True))
    timed = [(b"timed", 0)]
    written = [(0, b"")]
    for index, command in level_seven(seed)[1:]:
        key = b"timed/%d" % rng.randrange(4)
        change = AdminChange("policy", "create", "p", "p", b"", b"{}")
        start = rng.randrange(len(written))
        changes = tuple(written[start : start + 3])
        added = (
            KvAdd(key, 1, None, 10**10),
            KvCountdowns(index, tuple((*each, rng.randrange(10**10)) for each in timed[-4:])),
            ExpireValues(changes, *rng.choice(((0, 0), (index - 1, index)))),
            PurgeHistory(key, moved=changes),
            AclWrite(index, (AclPut("policy", "p", b"{}"),), changes=(change,)),
            RecordChange(change._replace(kind=MAINTENANCE_KIND, author=Author("a", "Ada"))),
            Register("n1", Node("", "n1", "192.0.2.1"), None, (remote,)),
        )
        chosen = rng.choice(added) if index > 3 and rng.random() < 0.2 else command
        if chosen is added[0]:
            timed.append((key, index))
        if isinstance(chosen, KvSet | KvAdd):
            written.append((index, chosen.key))
        log.append((index, chosen))
    return log


def large_release(keys: int, history_bytes: int) -> Log:
    """Return a log at feature level 3 in which a session ends and releases many values under a quota."""
    session = f"{1:036}"
    commands: list[Command] = [
        RaiseLevel(3),
        TrimHistory(0, True, history_bytes),
        SetQuota(b"held/", keys, 1 << 30),
        SessionCreate(session, "", "n1", 10**9, RELEASE, "", 0, (), ()),
        *(
            KvLock(b"held/%05d" % number, b"%05d" % number * 2000, session)
            for number in range(keys)
        ),
        SessionDestroy(session),
        KvSet(b"held/00000", b"after"),
    ]
    return list(enumerate(commands, 1))


def level_branches(level: int) -> Log:
    """Return a log with the entries whose result depends on the level, which random logs rarely reach."""
    node = Node("", "n1", "192.0.2.1")
    check = Check("n1", "moved", "c", service_id="web")
    plan = RetentionPlan() if level >= 4 else None
    commands: list[Command | None] = [
        None,
        RaiseLevel(level) if level else None,  # at the index at which a new cluster raises it
        Register("n1", node, Service("n1", MEMBER_SERVICE, MEMBER_SERVICE)),
        Register("n1", None, Service("n1", "web", "web"), (check,)),
        Register("n1", None, Service("n1", "db", "db"), (check._replace(service_id="db"),)),
        *(KvSet(b"a/%d" % (number % 50), b"%d" % number) for number in range(2100)),
        TrimHistory(2100, plan=plan),
        *(KvSet(b"runs/%d/state" % number, b"") for number in range(600)),
        KvDeleteTree(b"runs/"),
        TrimHistory(2707, plan=plan),
        KvDeleteTree(b""),
        Register(CLUSTER_NODE, None, Service(CLUSTER_NODE, "shop", "shop")),
    ]
    if level >= 1:
        commands.append(AclWrite(0, (AclPut("query", "q", b"{}"),)))
    if level >= 4:
        commands.append(Register(CLUSTER_NODE, None, None, (Check(CLUSTER_NODE, "free", "c"),)))
    if level >= 5:
        failed = Check(
            CLUSTER_NODE, "beat", "c", "critical", output="broken", service_id="taken", type="ttl"
        )._replace(is_local=True)
        for sender in ("192.0.2.2", "192.0.2.3"):
            service = Service(CLUSTER_NODE, "taken", "taken", address=sender, source=sender)
            checks = (failed if sender == "192.0.2.2" else failed._replace(output=""),)
            commands.append(
                Register(CLUSTER_NODE, None, service, checks, keep_status=True, sender=sender)
            )
    if level >= 8:
        beat = Check(CLUSTER_NODE, "alive", "c", "passing", service_id="earlier", type="ttl")
        beat = beat._replace(is_local=True, definition=CheckDefinition(ttl_ns=10**9))
        for sender in ("192.0.2.2", "192.0.2.3"):
            service = Service(CLUSTER_NODE, "earlier", "earlier", address=sender, source=sender)
            commands.append(Register(CLUSTER_NODE, None, service, (beat,), sender=sender))
        commands += [KvAdd(b"timed", 1, None, 10**10), SetQuota(b"a/", 5, None)]
    return list(enumerate(commands, 1))


def encoded(log: Log, level: int) -> list[bytes | None]:
    """Encode the entries of a log. From level 2 on, each starts with the leader's time."""
    return [
        None
        if command is None
        else (stamp_prefix(index // 3) if level >= 2 else b"") + encode(command)
        for index, command in log
    ]


RANDOM_LOGS = (
    random_log,
    level_one,
    level_two,
    level_three,
    level_four,
    level_five,
    level_six,
    level_seven,
    level_eight,
)
"""The generator of each level, in order."""


def logs_by_file() -> Iterator[tuple[str, int, list[tuple[str, list[int], Log]]]]:
    """Yield each file's name and level, and its logs with their names and the sizes of their batches."""
    rng = random.Random(0)
    sizes = [rng.randint(1, 40) for _ in range(ENTRIES)]
    for level, generate in enumerate(RANDOM_LOGS):
        seeds = range(SEEDS if level == 0 else SEEDS // 2)
        logs = [(f"seed {seed}", sizes, generate(seed)) for seed in seeds]
        logs.append(("level branches", sizes, level_branches(level)))
        if level == 1:
            logs.append(("beyond the limits", sizes, beyond_limits()))
        yield f"level-{level}", level, logs
    for name, keys in (("large", 6_000), ("huge", 60_000)):
        for level, build, count in ((0, large_log, keys), (3, large_release, keys // 10)):
            logs = [
                (f"history of {size} bytes", [999] * (keys // 500), build(count, size))
                for size in (200_000, 1 << 30)
            ]
            yield f"level-{level}-{name}", level, logs


def main() -> None:
    """Write the files that are missing."""
    FOLDER.mkdir(exist_ok=True)
    for name, level, logs in logs_by_file():
        path = FOLDER / f"{name}.xz"
        if path.exists():
            continue
        packed = [(title, sizes, encoded(log, level)) for title, sizes, log in logs]
        path.write_bytes(lzma.compress(msgpack.packb(packed), preset=9))
        outcomes = subprocess.check_output([sys.executable, APPLIED, path], env=released.ambient())
        path.with_suffix(".txt").write_bytes(outcomes)
        print(f"{name}: {path.stat().st_size} bytes")


if __name__ == "__main__":
    main()
