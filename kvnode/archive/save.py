"""Writes the content of a store as ``state.bin``."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from typing import IO, Final, NamedTuple

from kvnode.archive.access import access_records
from kvnode.archive.registry import registry_records
from kvnode.archive.state import (
    EXTRA,
    KV,
    PREPARED_QUERY,
    SESSION,
    TABLE_INDEX,
    TOMBSTONE,
    Fields,
    pack,
    write_record,
)
from kvnode.prepared_queries import find_all, is_alive
from kvnode.store.records import (
    DELAYS,
    DELETE,
    SESSIONS,
    TOMBSTONES,
    TREE_TOMBSTONES,
    KVPair,
    decode_delay,
    decode_key,
    decode_session,
    decode_tombstone,
    ttl_of,
)
from kvnode.store.records import KV as KEYS
from kvnode.store.view import View

WRITE_BYTES: Final = 256 << 10


class Saved(NamedTuple):
    """What was written."""

    size: int
    """Bytes."""
    digest: bytes
    """SHA-256."""
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """Of the state."""
    records: int


def save_state(
    view: View, target: IO[bytes], go_on: Callable[[int], None], datacenter: str = "dc1"
) -> Saved:
    """Write a view's content. Takes a few microseconds per key; run it in a thread.

    Args:
        view: The content; it is not closed.
        target: An empty file.
        go_on: Called with the number of bytes before each write; may raise to stop.
        datacenter: Its name, which Consul keeps with every node.
    """
    running = hashlib.sha256()
    parts = [pack({b"LastIndex": view.meta.data_index, **_header(view)})]
    size = records = 0
    gathered = len(parts[0])
    for record in _records(view, datacenter):
        records += 1
        parts.append(record)
        gathered += len(record)
        if gathered >= WRITE_BYTES:
            size += _write(parts, target, running.update, go_on)
            parts, gathered = [], 0
    size += _write(parts, target, running.update, go_on)
    return Saved(size, running.digest(), view.meta.data_index, records)


def _write(
    parts: list[bytes],
    target: IO[bytes],
    note: Callable[[bytes], None],
    go_on: Callable[[int], None],
) -> int:
    data = b"".join(parts)
    go_on(len(data))
    note(data)
    target.write(data)
    return len(data)


def _header(view: View) -> Fields:
    """Return the header's members that only kvnode has: the lock-delays, if there are any."""
    delays = [[raw[1:], decode_delay(raw, record)[1]] for raw, record in view.rows(DELAYS)]
    return {EXTRA: {b"LockDelays": delays}} if delays else {}


def _records(view: View, datacenter: str) -> Iterator[bytes]:
    """Yield the records in Consul's order."""
    yield from registry_records(view, datacenter)
    for raw, record in view.rows(SESSIONS):
        yield write_record(SESSION, _session(raw, record))
    for raw, record in view.rows(KEYS):
        yield write_record(KV, _key(raw, record))
    trees = {raw[1:]: decode_tombstone(raw, record) for raw, record in view.rows(TREE_TOMBSTONES)}
    for raw, record in view.rows(TOMBSTONES):
        index = max(decode_tombstone(raw, record), trees.pop(raw[1:], 0))
        yield write_record(TOMBSTONE, _fields(KVPair(raw[1:], b"", 0, 0, index, 0, "")))
    for prefix, index in trees.items():
        yield write_record(TOMBSTONE, _fields(KVPair(prefix, b"", 0, 0, index, 0, "")))
    yield from access_records(view)
    queries = [query for query in list(find_all(view)) if is_alive(view.get, query)]
    for query in queries:
        yield write_record(PREPARED_QUERY, query.shown())
    meta = view.meta
    for name, index in (
        (b"kvs", meta.kv_index),
        (b"sessions", meta.session_index),
        (b"tombstones", meta.tombstones_index),
        (b"prepared-queries", max((query.modify_index for query in queries), default=0)),
    ):
        if index:
            yield write_record(TABLE_INDEX, {b"Key": name, b"Value": index})


def _key(raw: bytes, record: bytes) -> Fields:
    fields = _fields(decode_key(raw, record))
    ttl = ttl_of(record)
    if ttl is not None:
        fields[EXTRA] = {b"TTL": ttl[1]}
    return fields


def _fields(pair: KVPair) -> Fields:
    return {
        b"CreateIndex": pair.create_index,
        b"Flags": pair.flags,
        b"Key": pair.key,
        b"LockIndex": pair.lock_index,
        b"ModifyIndex": pair.modify_index,
        b"Session": pair.session.encode(),
        b"Value": pair.value or None,
    }


def _session(raw: bytes, record: bytes) -> Fields:
    session = decode_session(raw, record)
    services = [
        {b"ID": name.encode(), b"Namespace": space.encode()}
        for name, space in session.service_checks
    ]
    return {
        b"Behavior": b"delete" if session.behavior == DELETE else b"release",
        b"Checks": None,
        b"CreateIndex": session.create_index,
        b"ID": session.session_id.encode(),
        b"LockDelay": session.lock_delay_ns,
        b"ModifyIndex": session.modify_index,
        b"Name": session.name.encode(),
        b"Node": session.node.encode(),
        b"NodeChecks": [check.encode() for check in session.node_checks],
        b"ServiceChecks": services or None,
        b"TTL": session.ttl.encode(),
    }
