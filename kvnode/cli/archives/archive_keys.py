"""Reads the keys under a prefix out of an archive, without restoring it."""

import tempfile
from collections.abc import Iterator
from itertools import pairwise
from typing import IO, Final

from kvnode.client.differences import Source
from kvnode.client.results import KVPair
from kvnode.common.gocompat.go_text import INT64_MAX, format_duration
from kvnode.common.gocompat.scopes import require_mergeable
from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive import state as records
from kvnode.server.api.backup.archive.container import open_container
from kvnode.server.api.backup.archive.sensitive import archived_marks
from kvnode.server.api.backup.archive.state import Fields, Reader, number, raw_bytes, text

_STATE_BYTES_MAX: Final = 1 << 40


def read_source(archive: IO[bytes], prefix: str = "") -> Source:
    """Verify a seekable archive of kvnode or Consul, and return its keys under a prefix.

    Raises:
        BadArchive: The file is not an archive, is corrupt, or has a key that differs between scopes.
    """
    with tempfile.TemporaryFile() as scratch:
        container = open_container(archive, scratch, _STATE_BYTES_MAX, lambda _size: None)
        marks = archived_marks(Reader(container.state, frozenset()).header).moved(prefix, "")
        container.state.seek(0)
        pairs = _sorted(container.state, prefix)
    return Source(
        prefix=prefix, pairs={pair.key[len(prefix) :]: pair for pair in pairs}, marks=marks
    )


def stream_pairs(archive: IO[bytes], prefix: str = "") -> Iterator[KVPair]:
    """Yield the keys under a prefix in order. Only those of an unsorted archive are held in memory.

    Raises:
        BadArchive: As in ``read_source``. This is raised before the first key.
    """
    with tempfile.TemporaryFile() as scratch:
        state = open_container(archive, scratch, _STATE_BYTES_MAX, lambda _size: None).state
        is_sorted = all(one.key < other.key for one, other in pairwise(_pairs(state, prefix)))
        state.seek(0)
        yield from _pairs(state, prefix) if is_sorted else _sorted(state, prefix)


def _pairs(state: IO[bytes], prefix: str) -> Iterator[KVPair]:
    return map(_pair, _key_records(state, prefix))


def _key_records(state: IO[bytes], prefix: str) -> Iterator[Fields]:
    start = prefix.encode(errors="surrogateescape")
    for record in Reader(state, frozenset({records.KV})).records():
        if record.fields is not None and raw_bytes(record.fields, b"Key").startswith(start):
            yield record.fields


def _sorted(state: IO[bytes], prefix: str) -> list[KVPair]:
    """Return the keys by name. If a name occurs twice in one scope, the later record counts."""
    scoped = [(records.scope(fields), _pair(fields)) for fields in _key_records(state, prefix)]
    by_key = {pair.key: pair for _, pair in scoped}
    if len(by_key) < len(scoped):
        try:
            require_mergeable((pair.key, scope, (pair.value, pair.flags)) for scope, pair in scoped)
        except ValueError as error:
            raise BadArchive(str(error)) from error
    return [by_key[key] for key in sorted(by_key)]


def _pair(fields: Fields) -> KVPair:
    ttl_ns = number(records.extra(fields), b"TTL", 0, INT64_MAX)
    return KVPair(
        key=raw_bytes(fields, b"Key").decode(errors="surrogateescape"),
        value=raw_bytes(fields, b"Value"),
        flags=number(fields, b"Flags"),
        create_index=number(fields, b"CreateIndex"),
        modify_index=number(fields, b"ModifyIndex"),
        lock_index=number(fields, b"LockIndex"),
        session=text(fields, b"Session") or None,
        ttl=format_duration(ttl_ns) if ttl_ns else "",
    )
