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
  A response from another server is an outage, unless it denies access.
  Writes that need a kvnode feature are not sent to Consul, which would misinterpret them.
- All errors are from ``kvnode.errors``. No ``aiohttp`` exception escapes this package.

``client.changes(prefix)`` follows a change feed (``feed``, ``events``). Whenever a stream ends, it
resumes from its position at the next address, without omissions or duplicates.

Undo, rollback and import share one mechanism (``undo``): ``planning/`` reads two states, ``differences``
compares them, and ``applying`` writes the result with compare-and-set. ``promoting`` saves an import's
plan for review, and applies it later.

The logic exists once, as coroutines that wait only through ``concurrency/`` and send through ``network/``.
Under asyncio they use aiohttp. ``SyncKvnodeClient`` runs them in the calling thread, where they use plain
sockets and never suspend. Both clients run renewals (``holding``) and heartbeats (``registration``) with
plain sockets too, on one event loop per process. ``handles`` starts and ends them, and ``upkeep/`` supports
them.

The subpackages are private. A module that defines a public name stays at this level, because pickles
contain its path.

The client does not cache; ``live_config`` keeps a local copy. It does not depend on the
server's code: it imports only ``kvnode.errors``, TLS helpers, and utilities for strings, backoff,
sockets and imported files.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kvnode.client.acl import AclKind as AclKind
    from kvnode.client.applying import Applied as Applied
    from kvnode.client.catalog_results import CatalogNode as CatalogNode
    from kvnode.client.catalog_results import HealthCheck as HealthCheck
    from kvnode.client.catalog_results import ServiceInstance as ServiceInstance
    from kvnode.client.catalog_results import SessionInfo as SessionInfo
    from kvnode.client.client import KvnodeClient as KvnodeClient
    from kvnode.client.differences import Difference as Difference
    from kvnode.client.differences import Drift as Drift
    from kvnode.client.differences import Move as Move
    from kvnode.client.differences import Plan as Plan
    from kvnode.client.differences import Source as Source
    from kvnode.client.differences import compare as compare
    from kvnode.client.feed import ChangeFeed as ChangeFeed
    from kvnode.client.handles import LiveConfigHandle as LiveConfigHandle
    from kvnode.client.handles import LockHandle as LockHandle
    from kvnode.client.handles import ServiceHandle as ServiceHandle
    from kvnode.client.handles import SessionHandle as SessionHandle
    from kvnode.client.holding import Lock as Lock
    from kvnode.client.holding import Session as Session
    from kvnode.client.live_config import LiveConfig as LiveConfig
    from kvnode.client.registration import Registration as Registration
    from kvnode.client.results import Answer as Answer
    from kvnode.client.results import Change as Change
    from kvnode.client.results import History as History
    from kvnode.client.results import KVPair as KVPair
    from kvnode.client.results import Member as Member
    from kvnode.client.results import Page as Page
    from kvnode.client.results import Purged as Purged
    from kvnode.client.results import RaftPeer as RaftPeer
    from kvnode.client.results import RestoreReport as RestoreReport
    from kvnode.client.results import Revision as Revision
    from kvnode.client.results import Skipped as Skipped
    from kvnode.client.routes import Reply as Reply
    from kvnode.client.search import KeyMatch as KeyMatch
    from kvnode.client.search import LineMatch as LineMatch
    from kvnode.client.sync import SyncChangeFeed as SyncChangeFeed
    from kvnode.client.sync import SyncIterator as SyncIterator
    from kvnode.client.sync import SyncKvnodeClient as SyncKvnodeClient
    from kvnode.client.sync_handles import SyncLiveConfigHandle as SyncLiveConfigHandle
    from kvnode.client.sync_handles import SyncLockHandle as SyncLockHandle
    from kvnode.client.sync_handles import SyncServiceHandle as SyncServiceHandle
    from kvnode.client.sync_handles import SyncSessionHandle as SyncSessionHandle
    from kvnode.client.tls import ClientTls as ClientTls
    from kvnode.client.transactions import Transaction as Transaction
    from kvnode.client.write_log import Folded as Folded
    from kvnode.client.write_log import Write as Write
    from kvnode.client.write_log import WriteLog as WriteLog

_MODULES = {
    "acl": "AclKind",
    "applying": "Applied",
    "catalog_results": "CatalogNode HealthCheck ServiceInstance SessionInfo",
    "client": "KvnodeClient",
    "differences": "Difference Drift Move Plan Source compare",
    "feed": "ChangeFeed",
    "handles": "LiveConfigHandle LockHandle ServiceHandle SessionHandle",
    "holding": "Lock Session",
    "live_config": "LiveConfig",
    "registration": "Registration",
    "results": "Answer Change History KVPair Member Page Purged RaftPeer RestoreReport Revision Skipped",
    "routes": "Reply",
    "search": "KeyMatch LineMatch",
    "sync": "SyncChangeFeed SyncIterator SyncKvnodeClient",
    "sync_handles": "SyncLiveConfigHandle SyncLockHandle SyncServiceHandle SyncSessionHandle",
    "tls": "ClientTls",
    "transactions": "Transaction",
    "write_log": "Folded Write WriteLog",
}
"""The public names of each module. Modules are imported on first use."""
_MODULE_OF = {name: module for module, names in _MODULES.items() for name in names.split()}

if not TYPE_CHECKING:  # a type checker would otherwise accept any attribute
    __all__ = sorted(_MODULE_OF)

    def __getattr__(name: str) -> Any:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = globals()[name] = getattr(import_module(f"{__name__}.{_MODULE_OF[name]}"), name)
        return found

    def __dir__() -> list[str]:
        return [*globals(), *__all__]
