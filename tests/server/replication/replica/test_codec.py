"""Every command and result survives a round trip through the codec, and invalid data is rejected."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.common.scheduling.steps import finish
from kvnode.errors import BadRequest, RemoteProtocolError, VersionTooOld
from kvnode.server.core.store.admin_log import AdminChange, Author
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.acl import AclPut, AclWrite, Permitted
from kvnode.server.core.store.commands.admin_changes import RecordChange
from kvnode.server.core.store.commands.applied import RecordApply
from kvnode.server.core.store.commands.base import (
    DECLARATIONS,
    WRAPPERS,
    Command,
    adds_data,
    check_command,
    unwrap,
)
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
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
from kvnode.server.core.store.commands.idempotency import Idempotent, ReapIdempotencyKeys
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet, ReapTombstones
from kvnode.server.core.store.commands.kv_batch import KeyWrite, KvBatch
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.kv_expiry import (
    KvCountdowns,
    KvDeadlines,
    KvExpire,
    MarkTime,
)
from kvnode.server.core.store.commands.maintenance import SetMaintenance
from kvnode.server.core.store.commands.permissions import Access
from kvnode.server.core.store.commands.probe_report import ReportProbe
from kvnode.server.core.store.commands.protections import Protections, SetProtections
from kvnode.server.core.store.commands.purge import ExpireValues, PurgeHistory, SweepFiles
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish, RestorePiece
from kvnode.server.core.store.commands.retention_plan import RetentionPlan
from kvnode.server.core.store.commands.sensitive import SetSensitive
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    KvPut,
    KvUnlock,
    PutMode,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.commands.table import KINDS
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.commands.use import RecordUse
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition, Node, Service
from kvnode.server.core.store.encoding.records import KVPair
from kvnode.server.core.store.results import (
    RefusalReason,
    Refused,
    Result,
    TxnError,
    TxnErrorReason,
    TxnOutcome,
)
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.codec import (
    decode,
    decode_foreign,
    decoding_result,
    encode,
    encode_result,
)
from tests.support.store.memory import MemoryEngine

ID = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"
COMMANDS: list[Command] = [
    KvSet(b"k", b"v", 2**64 - 1, 0),
    KvDelete(b"k", 7),
    KvDeleteTree(b""),
    ReapTombstones(9),
    TrimHistory(9),
    PurgeHistory(b"k", True),
    Permitted(7, KvSet(b"k", b"v"), ID.encode()),
    Permitted(7, KvSet(b"k", b"v"), ID.encode(), b"Alice"),
    Permitted(7, SessionDestroy(ID), write_bounds=(b"", b"a/", b"a0")),
    Permitted(7, Register("n"), owners=(("service", b"web"),)),
    TrimHistory(2**64 - 1, recording=False),
    KvLock(b"k", b"v", ID, 3, 12),
    KvUnlock(b"k", b"v", "any text", 3),
    SessionCreate(ID, "ç", "n", -5, 1, "15s", 15, ("serfHealth",), (("web", ""),)),
    SessionDestroy(ID),
    SessionCreate(ID, "", "n", 0, 0, "", 0, (), (), via="n", address="::1", accessor=ID),
    SessionDestroy(ID, if_no_keys=True),
    ReapLockDelays(9),
    Txn((TxnOp(Verb.SET, b"k", b"v", 1, 2, ID), TxnOp(Verb.GET, b"k")), 4096, 7),
    Txn((), 0),
    Txn((TxnOp(Verb.CAS, b"k", b"v", ttl_ns=10**9),), 0),
    AutopilotSet(True, 200, 250, 3, -1, "zone", False, "ç", 7),
    EventFire(ID, "deploy", b"\xff", "web.*", "", "v1"),
    RaiseLevel(1),
    SetQuota(b"a/", 0, None),
    SetClientLimit("192.0.2.1", "", 1500),
    SetSensitive(b"a/", True),
    RecordUse("cluster+1"),
    TrimHistory(7, plan=RetentionPlan(((5, 2),), ((0, 3),), (4,), 1, bytes(16))),
    SetProbers(("a", "b")),
    ReportProbe("c", "critical", "down", "a", 7),
    HandOver("a", ("web",), (ID,), is_last=True),
    TakeBack("a", "web"),
    SetMaintenance("web-1", "web", "192.0.2.1", "ç"),
    PurgeHistory(b"b", moved=((7, b"a"),)),
    ExpireValues(((7, b"a"), (8, b"b"))),
    RecordApply(b"app/", ((b"a", 7), (b"b", 0))),
    RecordBackup(1_800_000_000_000),
    SetProtections(Protections(3, 0, 1, 1, 0, 2)),
    KvPut(b"k", b"v", 3, 0, ID, PutMode.LOCK, True, 30 * 10**9, 12),
    KvAdd(b"k", -(2**63), 7, 10**9),
    KvExpire(((b"k", 7), (b"l", 8))),
    RecordChange(AdminChange("member", "remove", "n", "id", b"{}", b"", Author("a", "ç"))),
    KvCountdowns(10**15, ((b"k", 7, 10**9),)),
    MarkTime(ClusterTime(9, 10**15, 10**15 - 9, 7, 3, ((7, 9),), ((1, 2),)), 5),
    KvDeadlines((b"k",)),
    SweepFiles(600),
    KvBatch((KeyWrite(b"k", 0, b"v", 2**64 - 1, 10**9), KeyWrite(b"l", 7, None))),
    KvCopy(b"a/", b"b/", True, True, False, None, 10, 2**20, 4096),
    *[
        Idempotent(b"key", bytes(16), 100, 4096, command)
        for command in (
            KvSet(b"k", b"v", 2**64 - 1, 0),
            SessionCreate(ID, "ç", "n", -5, 1, "15s", 15, ("serfHealth",), (("web", ""),)),
            Txn((TxnOp(Verb.SET, b"k", b"v", 1, 2, ID), TxnOp(Verb.GET, b"k")), 4096, 7),
            KvAdd(b"k", 1),
        )
    ],
    ReapIdempotencyKeys(9),
    Register("n"),
    Register(
        "n",
        Node(ID, "n", "10.0.0.1", (("lan", "10.0.0.1"),), (("k", "v"),)),
        Service("n", "w", "web", ("a",), "", (("lan", "h", 1),), (("k", "v"),), 80, (3, 2), True),
        (Check("n", "c", "c", definition=CheckDefinition(header=(("h", ("v",)),), ttl_ns=9)),),
        forced=True,
    ),
    Deregister("n", "w", keeps_unbound=True),
    UpdateCheck("n", "c", "ttl", "passing", "ç"),
    RestorePiece(ID, 3, b"kvs1"),
    RestoreFinish(ID, 4),
    RestoreDrop(ID),
    AclWrite(7, (AclPut("policy", ID, b"{}"),), (("token", ID),)),
    *[
        Permitted(7, command)
        for command in (
            KvSet(b"k", b"v"),
            Idempotent(b"key", bytes(16), 100, 4096, KvAdd(b"k", 1)),
            Txn((TxnOp(Verb.SET, b"k", b"v", 1, 2, ID),), 4096, 7),
        )
    ],
]


@pytest.mark.parametrize("command", COMMANDS, ids=repr)
def test_every_command_round_trips(command: Command) -> None:
    data = encode(command)
    for decoded in (decode(data), decode_foreign(data, 10_000)):
        assert decoded == command
        assert type(decoded) is type(command)
    check_command(command)


def test_examples_cover_every_command_type() -> None:
    assert {type(command) for command in COMMANDS} == set(KINDS.values())


def test_command_numbers_are_never_reused() -> None:
    """They are stored in logs that outlive any one version (RC-29)."""
    names = {number: kind.__name__ for number, kind in KINDS.items()}
    assert names == {
        1: "KvSet",
        2: "KvDelete",
        3: "KvDeleteTree",
        4: "ReapTombstones",
        5: "KvLock",
        6: "KvUnlock",
        7: "SessionCreate",
        8: "SessionDestroy",
        9: "ReapLockDelays",
        10: "Txn",
        50: "SetQuota",
        51: "SetClientLimit",
        56: "SetSensitive",
        17: "ReportProbe",
        20: "AutopilotSet",
        21: "EventFire",
        22: "RaiseLevel",
        23: "SetProtections",
        25: "TrimHistory",
        26: "RecordBackup",
        27: "PurgeHistory",
        28: "RecordUse",
        29: "ExpireValues",
        30: "KvPut",
        31: "KvAdd",
        32: "KvExpire",
        33: "KvCopy",
        34: "Idempotent",
        35: "ReapIdempotencyKeys",
        36: "KvBatch",
        52: "RecordChange",
        57: "RecordApply",
        37: "KvCountdowns",
        80: "MarkTime",
        81: "KvDeadlines",
        82: "SweepFiles",
        11: "Register",
        12: "Deregister",
        13: "UpdateCheck",
        14: "SetProbers",
        15: "HandOver",
        16: "TakeBack",
        18: "SetMaintenance",
        70: "RestorePiece",
        71: "RestoreFinish",
        72: "RestoreDrop",
        40: "AclWrite",
        41: "Permitted",
    }
    assert [verb.value for verb in Verb] == list(range(14))


def test_entry_format_is_stable() -> None:
    """Logs written before ``as_of`` or later fields existed still decode."""
    data = msgpack.packb((5, b"k", b"v", ID, 3))
    assert decode(data) == KvLock(b"k", b"v", ID, 3, 0)
    assert decode(msgpack.packb((10, [(1, b"k")], 5))) == Txn((TxnOp(1, b"k"),), 5)
    for newer in ((99, b"k"), (2, b"k", None, "more")):
        with pytest.raises(VersionTooOld, match="upgrade"):
            decode(msgpack.packb(newer))


BAD: list[tuple[Any, ...]] = [
    (99, b"k"),
    (1, "text", b""),
    (5, b"k", b"v", b"bytes"),
    (5, b"k", b"v", "\ud800".encode("utf-16-le", "surrogatepass"), 0),
    (5, b"k", b"v", ID, -1),
    (6, b"k", b"v", None, 0),
    (20, 1, 0, 0, 0, 0, "", False, "", None),
    (20, True, 0, -1, 0, 0, "", False, "", None),
    (21, "short", "deploy", b"", "", "", ""),
    (21, ID, b"deploy", b"", "", "", ""),
    (7, "short", "", "", 0, 0, "", 0, (), ()),
    (7, ID, "", "", 0, 2, "", 0, (), ()),
    (7, ID, "", "", 2**63, 0, "", 0, (), ()),
    (7, ID, "", "", 0, 0, "", -1, (), ()),
    (7, ID, "", "", 0, 0, "", 0, (1,), ()),
    (7, ID, "", "", 0, 0, "", 0, (), (("one",),)),
    (7, ID, "", "", 0, 0, "", 0, ("c",) * 65_536, ()),
    (8, "short"),
    (9, True),
    (10, 5, 5, 0),
    (10, (5,), 5, 0),
    (10, ((0, b"k", b"", 0, 0, ""),), 5, 0),
    (10, ((99, b"k", b"", 0, 0, ""),), 5, 0),
    (10, ((True, b"k", b"", 0, 0, ""),), 5, 0),
    (10, ((1, "k", b"", 0, 0, ""),), 5, 0),
    (10, ((1, b"k", b"", 0, 0, "", 1),), 5, 0),
    (10, ((1, b"k"),), 5, 0),
    (10, (), -1, 0),
    (30, b"k", "text"),
    (30, b"k", b"v", 0, None, "", 3),
    (30, b"k", b"v", 0, None, "ç", 1),
    (30, b"k", b"v", 0, None, "", 0, 1),
    (30, b"k", b"v", 0, None, "", 0, False, -1),
    (31, b"k", 2**63),
    (31, b"k", 1.0),
    (31, b"k", True),
    (32, ((b"k",),)),
    (32, ((b"k", -1),)),
    (32, (5,)),
    (32, ((b"k", 1),) * 1025),
    (33, b"a", b"b", 1, False, False, None, 1, 1, 1),
    (33, b"a", b"b", True, False, False, None, 1, -1, 1),
    (34, b"", bytes(16), 1, 1, (1, b"k", b"v")),
    (34, b"k" * 256, bytes(16), 1, 1, (1, b"k", b"v")),
    (34, b"k", bytes(15), 1, 1, (1, b"k", b"v")),
    (34, b"k", bytes(16), 0, 1, (1, b"k", b"v")),
    (34, b"k", bytes(16), 1, 1, (4, 9)),
    (34, b"k", bytes(16), 1, 1, (1, "k", b"v")),
    (34, b"k", bytes(16), 1, 1, ()),
    (34, b"k", bytes(16), 1, 1, 7),
    (34, b"k", bytes(16), 1, 1, (34, b"k", bytes(16), 1, 1, (1, b"k", b"v"))),
    (35, -1),
    (),
    {},
    {"type": 1},
    {b"type": (1,)},
    "",
]


@pytest.mark.parametrize("fields", BAD, ids=lambda fields: repr(fields)[:40])
def test_command_that_no_node_could_apply_is_rejected(fields: tuple[Any, ...]) -> None:
    with pytest.raises(RemoteProtocolError):
        decode_foreign(msgpack.packb(fields), 1 << 20)


def test_invalid_utf8_is_rejected_before_encoding() -> None:
    for command in (KvLock(b"k", b"", "\ud800"), SessionDestroy("\ud800" * 36)):
        with pytest.raises(BadRequest):
            check_command(command)


PAIR = KVPair(b"k", b"v", 1, 2, 3, 4, ID)
RESULTS = [
    Result(True, 7, 3),
    Result(False, 7),
    Result(None, 7),
    Result(12, 7),
    Result(-(2**63), 7, 7),
    Result(ID, 7),
    Result(Refused(RefusalReason.TARGET_EXISTS, 0, b"k"), 7),
    Result(TxnOutcome((PAIR, PAIR), ()), 7),
    Result(TxnOutcome((), (TxnError(2, TxnErrorReason.OTHER_SESSION, ID), TxnError(3, 9, 5))), 7),
]


@pytest.mark.parametrize("result", RESULTS, ids=repr)
def test_every_result_round_trips(result: Result) -> None:
    wire = msgpack.unpackb(msgpack.packb(encode_result(result)), use_list=False)
    decoded = finish(decoding_result(wire))
    assert decoded == result
    assert type(decoded.value) is type(result.value)


def test_result_with_more_pairs_than_the_array_limit_round_trips() -> None:
    outcome = TxnOutcome((PAIR,) * 20_000, ())
    assert finish(decoding_result(encode_result(Result(outcome, 7)))).value == outcome


@pytest.mark.parametrize(
    "value",
    [
        None,
        (True, 7),
        (True, "7", 0),
        ("yes", 7, 0),
        (b"", 7, 0),
        ((1, 2), 7, 0),
        ((1, 2, "k"), 7, 0),
        (msgpack.packb(((), ())) + b"x", 7, 0),
        (msgpack.packb((((1,),), ())), 7, 0),
        (msgpack.packb(((("k", b"v", 1, 2, 3, 4, ""),), ())), 7, 0),
        (msgpack.packb(((), ((0, "x", 0),))), 7, 0),
        (msgpack.packb(((), ((0, 1, b""),))), 7, 0),
    ],
    ids=repr,
)
def test_malformed_result_is_rejected(value: Any) -> None:
    with pytest.raises(RemoteProtocolError):
        finish(decoding_result(value))


@given(st.binary(max_size=60))
def test_arbitrary_bytes_are_rejected_or_canonical(data: bytes) -> None:
    try:
        command = decode_foreign(data, 100)
    except RemoteProtocolError:
        return
    assert encode(command) == data


def test_which_commands_are_allowed_on_a_nearly_full_volume() -> None:
    """RC-70: deletes, lock releases and session ends must stay possible, because they free space."""
    adding = {type(command) for command in COMMANDS if adds_data(command)}
    assert adding == {
        RecordApply,
        *(KvSet, KvLock, SessionCreate, Txn, EventFire, KvPut, KvAdd, KvCopy, Idempotent),
        *(KvBatch, Register, SetMaintenance, Permitted),
    }
    assert not adds_data(Txn((TxnOp(Verb.DELETE, b"k"), TxnOp(Verb.UNLOCK, b"k")), 0))


def test_every_command_of_a_client_requires_a_write_permission() -> None:
    store = Store(MemoryEngine())
    store.apply_batch([(1, SessionCreate(ID, "", "n", 0, 0, "", 0, (), ()))])
    protected = {
        type(command)
        for command in map(unwrap, COMMANDS)
        if (permissions := DECLARATIONS[type(command)].permissions)
        and any(each.access is Access.WRITE for each in permissions(command, store.engine))
    }
    assert DECLARATIONS.keys() - protected - WRAPPERS.keys() == {
        *(ReapTombstones, ReapLockDelays, ReapIdempotencyKeys, TrimHistory, KvExpire),
        *(RaiseLevel, RecordBackup, RecordUse, RestorePiece, RestoreFinish, RestoreDrop),
        *(MarkTime, KvDeadlines, SweepFiles),
        *(SetProbers, ReportProbe, HandOver, KvCountdowns, RecordChange, ExpireValues),
        SetProtections,
    }, "only nodes propose these"
