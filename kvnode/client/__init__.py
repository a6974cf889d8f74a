"""A small client for kvnode's HTTP API (and for Consul's: the routes are the same).

    async with KvnodeClient("http://localhost:8500") as kv:
        await kv.put("greeting", b"hello")
        pair = await kv.get("greeting")

Vocabulary: a *pair* is a stored key with its value and indexes (``KVPair``); *cas* is a write that only
happens if the pair still has a given ``modify_index``; *took_effect* says, for a request that failed,
whether it may have been executed all the same.

Invariants:

- A write of keys carries an ``Idempotency-Key``, and kvnode executes it once: so it is sent again until
  ``timeout_s`` has passed, whatever the outcome of earlier attempts, unless ``idempotent`` is off. Whether
  the server is kvnode is checked first.
- Any other write is sent again only when it was certainly not executed (``took_effect == "no"``): the
  connection was never made, or the server says that there is no leader. Anything else is raised as
  *unknown* (RC-58): sending a compare-and-set twice would turn its success into a failure.
- A read is sent again, to the next of the given addresses, until ``timeout_s`` has passed.
- Every wait has an end: ``timeout_s``, plus the time that a blocking query asks the server to wait.
- Only kvnode or Consul can say "no such key", never a proxy (``origin``). Features that only kvnode has are
  not sent to Consul, which would do something else.
- Errors are those of ``kvnode.errors``; no exception of ``aiohttp`` leaves this package.

``client.changes(prefix)`` follows a change feed (``feed``, ``events``): whenever a stream ends, it continues
from its position at the next address, without gaps or duplicates.

``client.lock(…)``, ``election`` and ``session`` are held for the length of a block (``holding``), and renewed
in the background. ``SyncKvnodeClient`` hands its calls to a ``KvnodeClient`` on another thread's event loop
(``sync``, ``loop_thread``).

What it does not do: cache. It knows nothing of kvnode's inside; it imports only ``kvnode.errors``,
``kvnode.tls.ssl_context`` and helpers for texts, pauses and sockets.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

import kvnode.errors  # noqa: F401  (programs of 0.1.0 find it after importing this package alone)

if TYPE_CHECKING:
    from kvnode.client.client import KvnodeClient
    from kvnode.client.feed import ChangeFeed
    from kvnode.client.holding import Lock, Session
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
    from kvnode.client.sync import SyncChangeFeed, SyncIterator, SyncKvnodeClient
    from kvnode.client.tls import ClientTls
    from kvnode.client.transactions import Transaction

__all__ = [
    "Answer",
    "Change",
    "ChangeFeed",
    "ClientTls",
    "History",
    "KVPair",
    "KvnodeClient",
    "Lock",
    "Member",
    "Page",
    "RaftPeer",
    "RestoreReport",
    "Revision",
    "Session",
    "Skipped",
    "SyncChangeFeed",
    "SyncIterator",
    "SyncKvnodeClient",
    "Transaction",
]

_MODULES = {
    "ChangeFeed": "feed",
    "ClientTls": "tls",
    "KvnodeClient": "client",
    "Lock": "holding",
    "Session": "holding",
    "SyncChangeFeed": "sync",
    "SyncIterator": "sync",
    "SyncKvnodeClient": "sync",
    "Transaction": "transactions",
}
"""Where the names are that ``results`` does not have. Each is loaded when it is asked for."""

_SUBMODULES = {"client", "events", "failures", "feed", "locks", "results", "snapshots", "tls"}
"""Programs of 0.1.0 find these after ``import kvnode.client`` alone."""

if not TYPE_CHECKING:  # a type checker would take any name for one of these

    def __getattr__(name: str) -> Any:
        if name in _SUBMODULES:
            return import_module(f"{__name__}.{name}")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = getattr(import_module(f"{__name__}.{_MODULES.get(name, 'results')}"), name)
        globals()[name] = found
        return found

    def __dir__() -> list[str]:
        return [*globals(), *__all__]
