"""Consul's snapshot archives: written so that Consul can restore them, and read when Consul wrote them.

The format
----------
An archive is a gzipped tar of ``meta.json``, ``state.bin`` and ``SHA256SUMS``. ``container`` knows that
layer, ``state`` the records inside ``state.bin``, ``save`` makes both from a view of the store, and ``load``
turns the records into the pieces of a restore (``kvnode.store.commands.restore``). Everything here blocks
and runs in a thread; nothing here knows HTTP, Raft or an event loop.

What Consul does not have
-------------------------
Consul's process ends at an unknown type of record, and Consul refuses another file in the tar. It ignores
unknown members of maps (tried with 1.8.7: the header, keys, sessions, ``meta.json``). So data that only
kvnode has are a member ``Kvnode`` of those maps: a key's TTL in the key's record, lock-delays in the header.
Restoring such an archive into Consul loses these and nothing else.

Invariants
----------
- An archive is not trusted. Every length is checked against a bound, no name in it is used as a path, it is
  unpacked into one nameless file only, and all of it has been checked before the first piece is restored.
- Every defect is a ``BadArchive`` with an explanation, never another exception.
- Records that kvnode cannot use (such as intentions) are skipped and reported (``omissions``).
- ``access``, ``registry`` and ``queries`` read ACLs, the catalog and prepared queries. ``kvnode.backup``
  decides which of them a restore stages.

An archive does not hold membership, the cluster's id, terms or votes. ``meta.json`` names members and term,
as Consul's does, but they are never read back.
"""

from kvnode.backup.archive.container import Container, Meta, open_container, write_container
from kvnode.backup.archive.load import Loaded, load
from kvnode.backup.archive.save import state_chunks

__all__ = [
    "Container",
    "Loaded",
    "Meta",
    "load",
    "open_container",
    "state_chunks",
    "write_container",
]
