"""Reads and writes snapshot archives in Consul's format, compatible in both directions.

The format
----------
An archive is a gzipped tar of ``meta.json``, ``state.bin`` and ``SHA256SUMS``. ``container`` handles
that layer, and ``state`` handles the records inside ``state.bin``. ``save`` encodes a view of the
store, and ``load`` turns the records into the pieces of a restore (``store.commands.restore``).
``acls``, ``catalog`` and ``queries`` convert those kinds of records; ``backup`` decides which of
them a restore stages. All functions block and run in a thread. None depends on HTTP, Raft or an event
loop.

Data that Consul does not have
------------------------------
Consul crashes at an unknown record type, and rejects an additional file in the tar. It ignores unknown
fields of maps (tested with 1.8.7 for the header, keys, sessions and ``meta.json``). So kvnode's own
data is in a field named ``Kvnode``: for example, a key's TTL is in the key's record, and lock-delays
are in the header. A restore into Consul loses only this data.

Invariants
----------
- An archive is not trusted. Every length is checked against a limit, no name in it is used as a path, it is
  unpacked into at most one unnamed file, and all of it is validated before the first piece is staged.
- Every defect raises ``BadArchive`` with an explanation, never another exception.
- Records that kvnode cannot use, such as intentions, are skipped and reported (``omissions``).

A restore does not change the membership, the cluster ID, terms or votes. ``meta.json`` lists the
members and the term, as Consul's does, but a restore ignores them.
"""

from kvnode.server.api.backup.archive.container import (
    ArchiveMeta,
    Container,
    open_container,
    write_container,
)
from kvnode.server.api.backup.archive.load import LoadedArchive, load
from kvnode.server.api.backup.archive.save import state_chunks

__all__ = [
    "ArchiveMeta",
    "Container",
    "LoadedArchive",
    "load",
    "open_container",
    "state_chunks",
    "write_container",
]
