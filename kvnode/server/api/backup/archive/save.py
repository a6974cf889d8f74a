"""Encodes the content of a store as ``state.bin``."""

from collections.abc import Generator, Iterator
from typing import Final

from kvnode.server.api.backup.archive.acls import acl_records
from kvnode.server.api.backup.archive.applied import applied_fields
from kvnode.server.api.backup.archive.catalog import catalog_records
from kvnode.server.api.backup.archive.client_limits import client_limit_fields
from kvnode.server.api.backup.archive.deadlines import ttl_fields
from kvnode.server.api.backup.archive.protections import protection_fields
from kvnode.server.api.backup.archive.quotas import quota_fields
from kvnode.server.api.backup.archive.sensitive import mark_fields
from kvnode.server.api.backup.archive.state import (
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
from kvnode.server.core.catalog.prepared_queries import find_all, is_alive
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.protections import Protections
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    DELETE,
    SESSIONS,
    TOMBSTONES,
    TREE_TOMBSTONES,
    TTLS,
    KVPair,
    decode_delay,
    decode_key,
    decode_session,
    decode_tombstone,
    find,
    ttl_of,
)
from kvnode.server.core.store.encoding.records import KV as KEYS
from kvnode.server.core.store.encoding.ttls import KeyTtl, decode_ttl
from kvnode.server.core.store.view import View

CHUNK_BYTES: Final = 256 << 10


def state_chunks(
    view: View,
    datacenter: str = "dc1",
    time: ClusterTime | None = None,
    *,
    secrets: bool = True,
    protections: Protections | None = None,
) -> Generator[bytes]:
    """Yield ``state.bin`` in chunks of about ``CHUNK_BYTES``; a large record makes its chunk larger.

    The same view always yields the same bytes, so a caller can measure the size in one pass and send the
    content in a second pass. Encoding takes a few microseconds per key, so run it in a thread.

    Args:
        view: The content. The caller closes it.
        datacenter: The name of the datacenter, which Consul stores with every node.
        time: Tells how much is left of each key's TTL. By default, no time has passed.
        secrets: Include the secrets of tokens, and not only their hashes.
        protections: Those of the cluster.
    """
    parts = [pack({b"LastIndex": view.meta.data_index, **_header(view, protections)})]
    size = len(parts[0])
    for record in _records(view, datacenter, time or ClusterTime(), secrets=secrets):
        parts.append(record)
        size += len(record)
        if size >= CHUNK_BYTES:
            yield b"".join(parts)
            parts, size = [], 0
    yield b"".join(parts)


def _header(view: View, protections: Protections | None) -> Fields:
    """Return the header fields that only kvnode has: protections, quotas, limits, marks and lock-delays."""
    delays = [[raw[1:], decode_delay(raw, record)[1]] for raw, record in view.rows(DELAYS)]
    fields = protection_fields(protections) | quota_fields(view) | client_limit_fields(view)
    fields |= mark_fields(view)
    if delays:
        fields[b"LockDelays"] = delays
    fields |= applied_fields(view)
    return {EXTRA: fields} if fields else {}


def _records(view: View, datacenter: str, time: ClusterTime, *, secrets: bool) -> Iterator[bytes]:
    """Yield the records in Consul's order."""
    yield from catalog_records(view, datacenter)
    for raw, record in view.rows(SESSIONS):
        yield write_record(SESSION, _session(raw, record))
    for raw, record in view.rows(KEYS):
        fields = _fields(decode_key(raw, record))
        if ttl := ttl_of(record):
            row = find(view.get, TTLS + raw[1:], decode_ttl)
            fields[EXTRA] = ttl_fields(row or KeyTtl(*ttl), time)
        yield write_record(KV, fields)
    trees = {raw[1:]: decode_tombstone(raw, record) for raw, record in view.rows(TREE_TOMBSTONES)}
    for raw, record in view.rows(TOMBSTONES):
        index = max(decode_tombstone(raw, record), trees.pop(raw[1:], 0))
        yield write_record(TOMBSTONE, _fields(KVPair(raw[1:], b"", 0, 0, index, 0, "")))
    trees.pop(b"", None)  # Consul cannot restore a tombstone without a key
    for prefix, index in trees.items():
        yield write_record(TOMBSTONE, _fields(KVPair(prefix, b"", 0, 0, index, 0, "")))
    yield from acl_records(view, secrets=secrets)
    query_index = 0
    for query in find_all(view):
        if is_alive(view.get, query):
            query_index = max(query_index, query.modify_index)
            yield write_record(PREPARED_QUERY, query.shown())
    meta = view.meta
    for name, index in (
        (b"kvs", meta.kv_index),
        (b"sessions", meta.session_index),
        (b"tombstones", meta.tombstones_index),
        (b"prepared-queries", query_index),
    ):
        if index:
            yield write_record(TABLE_INDEX, {b"Key": name, b"Value": index})


def _fields(pair: KVPair) -> Fields:
    key, value, flags, create_index, modify_index, lock_index, session = pair
    return {
        b"CreateIndex": create_index,
        b"Flags": flags,
        b"Key": key,
        b"LockIndex": lock_index,
        b"ModifyIndex": modify_index,
        b"Session": session.encode(),
        b"Value": value or None,
    }


def _session(raw: bytes, record: bytes) -> Fields:
    session = decode_session(raw, record)
    services = [
        {b"ID": name.encode(), b"Namespace": namespace.encode()}
        for name, namespace in session.service_checks
    ]
    fields: Fields = {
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
    if session.via:
        fields[EXTRA] = {
            b"Accessor": session.accessor.encode(),
            b"Address": session.address.encode(),
            b"Via": session.via.encode(),
        }
    return fields
