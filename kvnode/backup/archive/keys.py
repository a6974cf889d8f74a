"""Reads the keys under a prefix out of an archive, without restoring it."""

from __future__ import annotations

import tempfile
from typing import IO, Final

from kvnode.backup.archive import state as records
from kvnode.backup.archive.container import open_container
from kvnode.backup.archive.state import Fields, Reader, number, raw_bytes, text
from kvnode.client.differences import Source
from kvnode.client.results import KVPair
from kvnode.gocompat.go_text import INT64_MAX, format_duration

_STATE_BYTES_MAX: Final = 1 << 40


def read_source(archive: IO[bytes], prefix: str = "") -> Source:
    """Verify a seekable archive of kvnode or Consul, and return its keys under a prefix.

    Raises:
        BadArchive: The file is not an archive, or is corrupt.
    """
    start, pairs = prefix.encode(errors="surrogateescape"), {}
    with tempfile.TemporaryFile() as scratch:
        container = open_container(archive, scratch, _STATE_BYTES_MAX, lambda _size: None)
        for _, fields, _, _ in Reader(container.state, frozenset({records.KV})).records():
            if fields is not None and raw_bytes(fields, b"Key").startswith(start):
                pair = _pair(fields)
                pairs[pair.key[len(prefix) :]] = pair
    return Source(prefix=prefix, pairs=dict(sorted(pairs.items())))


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
