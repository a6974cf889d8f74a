"""Helpers that build, stage and apply restores."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvnode.server.core.store.commands.acl import AclPut, encode_acl_row
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece
from kvnode.server.core.store.encoding.catalog import (
    Check,
    Node,
    Record,
    Service,
    check_key,
    encode_record,
    node_key,
    service_key,
)
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    KV,
    RELEASE,
    SESSIONS,
    Session,
    encode_delay,
    encode_key,
    encode_session,
)
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.rebuild import Rebuild
from kvnode.server.core.store.snapshot import Row, encode_rows
from kvnode.server.core.store.store import Store

RESTORE = "11111111-2222-4333-8444-555555555555"
OTHER = "21111111-2222-4333-8444-555555555555"
HOLDER = "7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def key_row(
    key: bytes,
    value: bytes = b"v",
    *,
    index: int = 1,
    created: int = 1,
    session: str = "",
    ttl_ns: int = 0,
) -> Row:
    raw = KV + key
    ttl = (1, ttl_ns) if ttl_ns else None
    return raw, encode_key(raw, value, 7, created, index, 3, session.encode(), ttl)


def session_row(session_id: str = HOLDER, index: int = 1, node: str = "n0") -> Row:
    raw = SESSIONS + session_id.encode()
    session = Session(
        session_id, "name", node, 5 * 10**9, RELEASE, "20s", 20 * 10**9, (), (), 1, index
    )
    return raw, encode_session(raw, session)


def delay_row(key: bytes, delay_ns: int = 10**9) -> Row:
    return DELAYS + key, encode_delay(DELAYS + key, 1, delay_ns)


def catalog_row(record: Record) -> Row:
    match record:
        case Node():
            raw = node_key(record.name)
        case Service():
            raw = service_key(record.node, record.service_id)
        case Check():
            raw = check_key(record.node, record.check_id)
    return raw, encode_record(raw, record._replace(create_index=1, modify_index=1))


def acl_row(kind: str, row_id: str, document: bytes = b"{}") -> Row:
    return encode_acl_row(AclPut(kind, row_id, document), 1, 1)


def pieces(
    rows: Sequence[Row], each: int = 2, restore_id: str = RESTORE, **finish: Any
) -> list[Command]:
    """Stage rows, a few per piece, and finish with these fields of ``RestoreFinish``."""
    parts = [rows[at : at + each] for at in range(0, len(rows), each)] or [()]
    commands: list[Command] = [
        RestorePiece(restore_id, number, encode_rows(part)) for number, part in enumerate(parts)
    ]
    return [*commands, RestoreFinish(restore_id, len(parts), **finish)]


def apply(
    store: Store, commands: Iterable[Command], new_engine: Callable[[], Engine]
) -> list[object]:
    """Apply commands as the replica does; return their values."""
    values: list[object] = []
    for command in commands:
        index = store.applied_index + 1
        if isinstance(command, RestoreFinish) and store.is_restore_due(command):
            fresh = new_engine()
            source = store.engine.snapshot()
            problem = Rebuild(fresh, 0).finish(source, index, command)
            source.close()
            assert not problem, problem
            store.replace(fresh)
            values.append(True)
        else:
            values.append(store.apply_batch([(index, command)])[0].value)
    return values
