"""The Python client for kvnode's HTTP API. It also works with Consul, which has the same routes.

    async with KvnodeClient("http://localhost:8500") as kv:
        await kv.put("greeting", b"hello")
        pair = await kv.get("greeting")

A *pair* (``KVPair``) is a stored key with its value and indexes. A *compare-and-set* (``cas``) is a
write that applies only if the pair still has a given ``modify_index``. An error's ``took_effect``
states whether the failed request may still have been applied.

Guarantees:

- A key write carries an ``Idempotency-Key``, so kvnode applies it at most once. It is retried until
  ``timeout_s``, regardless of the outcome of earlier attempts, unless ``idempotent`` is off or the
  server is not kvnode.
- Catalog writes are idempotent, and are also retried until ``timeout_s``.
- Any other write is retried only if it was certainly not applied (``took_effect == "no"``): the
  connection was never established, or the server reported that there is no leader. Otherwise the error
  is raised with an *unknown* outcome (RC-58), because repeating a successful compare-and-set would
  report a failure.
- A read is retried at the next address until ``timeout_s``.
- Every request has a deadline: ``timeout_s``, plus the wait time of a blocking query.
- A 404 means "no such key" only if it comes from kvnode or Consul, never from a proxy (``origin``).
  Writes that need a kvnode feature are not sent to Consul, which would misinterpret them.
- All errors are from ``kvnode.errors``. No ``aiohttp`` exception escapes this package.

``client.changes(prefix)`` follows a change feed (``feed``, ``events``). Whenever a stream ends, it
resumes from its position at the next address, without gaps or duplicates.

Undo, rollback and import share one mechanism (``undo``): ``sources`` and ``write_log`` read two states,
``differences`` compares them, and ``applying`` writes the result with compare-and-set.

The logic exists once, as coroutines that wait only through ``runtime`` and a ``transport``. Under asyncio
they use aiohttp (``connections``). ``SyncKvnodeClient`` runs them in the calling thread (``scope``), where
they use ``plain`` and never suspend. Both clients run renewals (``holding``) and heartbeats
(``registration``) with ``plain`` too, on one event loop per process (``background``). ``handles`` starts and
ends them.

The client does not cache; ``live_config`` keeps a local copy. It does not depend on the
server's code: it imports only ``kvnode.errors``, TLS helpers, and utilities for strings, backoff,
sockets and imported files.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

import kvnode.errors  # noqa: F401  (in 0.1.0, importing this package also imported it)

if TYPE_CHECKING:
    from kvnode.client.acl import AclKind
    from kvnode.client.applying import Applied
    from kvnode.client.catalog_results import CatalogNode, HealthCheck, ServiceInstance, SessionInfo
    from kvnode.client.client import KvnodeClient
    from kvnode.client.differences import Difference, Plan, Source, compare
    from kvnode.client.feed import ChangeFeed
    from kvnode.client.handles import LiveConfigHandle, LockHandle, ServiceHandle, SessionHandle
    from kvnode.client.holding import Lock, Session
    from kvnode.client.live_config import LiveConfig
    from kvnode.client.registration import Registration
    from kvnode.client.results import (
        Answer,
        Change,
        History,
        KVPair,
        Member,
        Page,
        RaftPeer,
        RestoreReport,
        Revision,
        Skipped,
    )
    from kvnode.client.routes import Reply
    from kvnode.client.search import KeyMatch, LineMatch
    from kvnode.client.sync import SyncChangeFeed, SyncIterator, SyncKvnodeClient
    from kvnode.client.sync_handles import (
        SyncLiveConfigHandle,
        SyncLockHandle,
        SyncServiceHandle,
        SyncSessionHandle,
    )
    from kvnode.client.tls import ClientTls
    from kvnode.client.transactions import Transaction
    from kvnode.client.write_log import Write, WriteLog

__all__ = [
    "AclKind",
    "Answer",
    "Applied",
    "CatalogNode",
    "Change",
    "ChangeFeed",
    "ClientTls",
    "Difference",
    "HealthCheck",
    "History",
    "KVPair",
    "KeyMatch",
    "KvnodeClient",
    "LineMatch",
    "LiveConfig",
    "LiveConfigHandle",
    "Lock",
    "LockHandle",
    "Member",
    "Page",
    "Plan",
    "RaftPeer",
    "Registration",
    "Reply",
    "RestoreReport",
    "Revision",
    "ServiceHandle",
    "ServiceInstance",
    "Session",
    "SessionHandle",
    "SessionInfo",
    "Skipped",
    "Source",
    "SyncChangeFeed",
    "SyncIterator",
    "SyncKvnodeClient",
    "SyncLiveConfigHandle",
    "SyncLockHandle",
    "SyncServiceHandle",
    "SyncSessionHandle",
    "Transaction",
    "Write",
    "WriteLog",
    "compare",
]

_MODULES = {
    "acl": "AclKind",
    "applying": "Applied",
    "catalog_results": "CatalogNode HealthCheck ServiceInstance SessionInfo",
    "client": "KvnodeClient",
    "differences": "Difference Plan Source compare",
    "feed": "ChangeFeed",
    "handles": "LiveConfigHandle LockHandle ServiceHandle SessionHandle",
    "holding": "Lock Session",
    "live_config": "LiveConfig",
    "registration": "Registration",
    "routes": "Reply",
    "search": "KeyMatch LineMatch",
    "sync": "SyncChangeFeed SyncIterator SyncKvnodeClient",
    "sync_handles": "SyncLiveConfigHandle SyncLockHandle SyncServiceHandle SyncSessionHandle",
    "tls": "ClientTls",
    "transactions": "Transaction",
    "write_log": "Write WriteLog",
}
"""The public names of each module but ``results``. Modules are imported on first use."""

_SUBMODULES = {"client", "events", "failures", "feed", "locks", "results", "snapshots", "tls"}
"""Submodules that ``import kvnode.client`` made available in 0.1.0, and still must."""

if not TYPE_CHECKING:  # a type checker would otherwise accept any attribute

    def __getattr__(name: str) -> Any:
        if name in _SUBMODULES:
            return import_module(f"{__name__}.{name}")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = next(
            (each for each, names in _MODULES.items() if name in names.split()), "results"
        )
        found = globals()[name] = getattr(import_module(f"{__name__}.{module}"), name)
        return found

    def __dir__() -> list[str]:
        return [*globals(), *__all__]
