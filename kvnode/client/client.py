"""``KvnodeClient``: the API's routes as methods."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import IO, TYPE_CHECKING, Any, Self

from kvnode.client import results
from kvnode.client.holding import Lock, Session, follow_holder, hold_lock, hold_session
from kvnode.client.keys import Keys
from kvnode.client.locks import Lease
from kvnode.client.requester import Requester
from kvnode.client.results import KVPair, Member, RaftPeer, RestoreReport
from kvnode.client.routes import Consistency, make_query, milliseconds, raw_value
from kvnode.client.tls import ClientTls
from kvnode.client.transactions import Transaction
from kvnode.errors import BadRequest
from kvnode.text.decoding import trim

if TYPE_CHECKING:  # with aiohttp
    from kvnode.client.login import Login

__all__ = ["Consistency", "KvnodeClient"]


class KvnodeClient(Keys):
    """A client of one cluster. Use it as an async context manager, from one event loop.

    Args:
        addresses: Base addresses of one or more nodes, ``http://host:port`` or ``host:port``. The first
            is asked until it fails, then the next one, and so on.
        timeout_s: How long one call may take in all, retries included. Above 0.
        connect_timeout_s: How long one attempt to connect may take.
        patient: Whether to retry until ``timeout_s`` while no address can be connected to; else each
            address is tried once.
        tls: Certificates for ``https://`` addresses; None: the system's CAs.
        idempotent: Send writes of keys with an ``Idempotency-Key``, which kvnode executes once, so that they
            can be retried even when the outcome of an attempt is unknown. A server that is not kvnode is
            recognized first, and gets no such retry.
        token: Secret of an access token.
        auth_method: Without a token, log in by this auth method, and log out at the end. None: by the one
            that ``KVNODE_AUTH_METHOD`` names, if any.
        auth_token_file: What to log in with; None: ``KVNODE_AUTH_TOKEN_FILE``, or else the token of the pod's
            service account.

    Every method raises, besides what it names: ``BadRequest`` (the caller's fault, nothing happened),
    ``NotNow`` and its subclasses (see ``took_effect``), ``RemoteProtocolError`` (the server is not kvnode).
    """

    def __init__(
        self,
        addresses: str | Sequence[str] = "http://127.0.0.1:8500",
        *,
        timeout_s: float = 30.0,
        connect_timeout_s: float = 3.0,
        patient: bool = True,
        tls: ClientTls | None = None,
        idempotent: bool = True,
        token: str = "",
        auth_method: str | None = None,
        auth_token_file: str | None = None,
    ) -> None:
        """Keep the addresses; nothing is connected yet.

        Raises:
            BadRequest: An address is none, or a file of ``tls`` or the token cannot be used.
        """
        token = trim(token)  # as it is read from a file
        if not token.isprintable():
            raise BadRequest("the token has a control character")
        super().__init__(
            Requester(
                [addresses] if isinstance(addresses, str) else list(addresses),
                timeout_s=timeout_s,
                connect_timeout_s=connect_timeout_s,
                patient=patient,
                tls=tls,
                idempotent=idempotent,
                token=token,
                login=None if token else _login(auth_method, auth_token_file),
            )
        )

    async def __aenter__(self) -> Self:
        """Return itself; connections are opened when they are needed."""
        await self.requester.load()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close every connection."""
        await self.close()

    async def close(self) -> None:
        """Close every connection. Idempotent; a later call opens new ones."""
        await self.requester.close()

    # -- coordination ---------------------------------------------------------------------------------

    def lock(
        self,
        name: str,
        *,
        limit: int = 1,
        wait_s: float | None = None,
        value: bytes | str = b"",
        ttl_s: float = 15.0,
        lock_delay_s: float = 15.0,
        on_lost: Callable[[], None] | None = None,
    ) -> AbstractAsyncContextManager[Lock]:
        """Hold a lock for the length of a block; ``kvnode lock`` and ``consul lock`` take the same ones.

            async with client.lock("deploy") as lock:
                ...  # nobody else is here; lock.index is higher than any earlier holder's

        If the lock is lost the block is interrupted, and ends with ``LockLost``.

        Args:
            name: Prefix of the lock's keys.
            limit: So many may hold it at a time; all must give the same number.
            wait_s: How long to wait while others hold it; 0: not at all, None: for ever.
            value: Tells others who holds it.
            ttl_s: Without a renewal for so long, others may get the lock.
            lock_delay_s: For so long nobody gets the lock after its holder was cut off.
            on_lost: Called when the lock is lost, for work that cannot be interrupted, such as in threads.

        Raises (on entering): ``Timeout`` after ``wait_s``, ``BadRequest``: the keys have another use,
        ``LockLost``: the cluster could not be reached for ``ttl_s`` while waiting.
        """
        return hold_lock(
            self,
            name,
            value=raw_value(value),
            limit=limit,
            wait_s=wait_s,
            ttl_s=ttl_s,
            lock_delay_s=lock_delay_s,
            on_lost=on_lost,
        )

    def election(
        self,
        name: str,
        candidate: str,
        *,
        wait_s: float | None = None,
        ttl_s: float = 15.0,
        lock_delay_s: float = 15.0,
        on_lost: Callable[[], None] | None = None,
    ) -> AbstractAsyncContextManager[Lock]:
        """Stand for election, and lead for the length of a block: a lock that names its holder.

        async with client.election("scheduler", "host-1"):
            ...  # only one of all candidates is here
        """
        return self.lock(
            name,
            wait_s=wait_s,
            value=candidate,
            ttl_s=ttl_s,
            lock_delay_s=lock_delay_s,
            on_lost=on_lost,
        )

    def watch_election(self, name: str) -> AsyncGenerator[str, None]:
        """Yield who was elected, now and whenever that changes; an empty text while nobody is."""
        return follow_holder(self, name)

    def session(
        self,
        name: str = "",
        *,
        ttl_s: float = 15.0,
        delete: bool = False,
        lock_delay_s: float = 15.0,
        on_lost: Callable[[], None] | None = None,
    ) -> AbstractAsyncContextManager[Session]:
        """Keep a session for the length of a block: keys that it holds are released with it.

            async with client.session(delete=True) as session:  # present as long as this program is
                await client.put("workers/7", "10.0.0.7", acquire=session.session_id)

        Args:
            name: Shown to people.
            ttl_s: Without a renewal for so long, the session may end.
            delete: Its end deletes the keys that it holds.
            lock_delay_s: For so long nobody gets a key that it held when it was cut off.
            on_lost: As for ``lock``; the block is interrupted, too.
        """
        lease = Lease(self, name=name, ttl_s=ttl_s, delete=delete, lock_delay_s=lock_delay_s)
        return hold_session(lease, on_lost)

    def transaction(self) -> Transaction[Coroutine[Any, Any, tuple[KVPair, ...]]]:
        """Begin a transaction; nothing is sent before its ``commit``.

        await client.transaction().put("a", "1").delete("b").commit()
        """
        return Transaction(self._commit)

    async def _commit(self, operations: bytes) -> tuple[KVPair, ...]:
        reply = await self.requester.ask("PUT", "/v1/txn", body=operations, once=True)
        return results.parse_results(reply.body)

    # -- the cluster --------------------------------------------------------------------------------

    async def leader(self) -> str:
        """Return the leader's peer address, ``host:port``; empty while there is none."""
        reply = await self.requester.ask("GET", "/v1/status/leader", safe=True)
        return results.parse_text(reply.body)

    async def members(self) -> tuple[Member, ...]:
        """Return the nodes that the asked one knows, by name."""
        reply = await self.requester.ask("GET", "/v1/agent/members", safe=True)
        return results.parse_members(reply.body)

    async def raft_peers(self, *, stale: bool = False) -> tuple[RaftPeer, ...]:
        """Return the Raft group's members, by name; ``stale`` works without a leader."""
        query = make_query(stale=stale)
        reply = await self.requester.ask("GET", "/v1/operator/raft/configuration", query, safe=True)
        return results.parse_peers(reply.body)

    async def transfer_leadership(self, node_id: str | None = None) -> None:
        """Hand leadership to a voter, or to the most advanced one."""
        query = make_query(id=node_id)
        await self.requester.ask("POST", "/v1/operator/raft/transfer-leader", query)

    async def remove_peer(
        self, *, node_id: str = "", address: str = "", readmit_s: float = 0
    ) -> None:
        """Remove a member for good, by id or by peer address: exactly one of the two. No node of its name is
        let in again for ``readmit_s``, at most 3600.
        """
        query = make_query(
            id=node_id or None,
            address=address or None,
            **{"readmit-after": milliseconds(readmit_s or None)},
        )
        await self.requester.ask("DELETE", "/v1/operator/raft/peer", query)

    # -- snapshots ------------------------------------------------------------------------------------

    async def save_snapshot(
        self,
        sink: Callable[[bytes], None],
        *,
        stale: bool = False,
        unconfirmed: bool = False,
        timeout_s: float = 600.0,
    ) -> int:
        """Download the cluster's state as a Consul snapshot archive, and return its index.

        Args:
            sink: Called with each chunk, in order. After an error, discard the chunks that it received.
            stale: Save the state of the contacted node, even without a leader.
            unconfirmed: Do not count the download as a successful backup. Call ``confirm_snapshot`` once
                the archive is stored.
            timeout_s: The time limit of the whole download.
        """
        connections = await self.requester.open()
        from kvnode.client import snapshots

        return await snapshots.save(
            connections, sink, stale=stale, unconfirmed=unconfirmed, timeout_s=timeout_s
        )

    async def confirm_snapshot(self) -> None:
        """Report that an archive was stored, which sets ``kvnode_backup_last_success_timestamp_seconds``.

        Raises:
            BadRequest: The server is Consul, or kvnode before 0.3.0, which do not have this metric.
        """
        await self.requester.ask("PUT", "/v1/snapshot/confirm", safe=True)

    async def restore_snapshot(
        self,
        archive: IO[bytes],
        size: int,
        *,
        progress: Callable[[int], None] = lambda _size: None,
        once: str | None = None,
        timeout_s: float = 600.0,
        replace_acls: bool = False,
        bump_index: int = 0,
        on_report: Callable[[RestoreReport], None] | None = None,
    ) -> int:
        """Replace keys, sessions, catalog and prepared queries with an archive's; return the new index.

        Args:
            archive: A seekable file; it is read from its beginning.
            size: Its size in bytes.
            progress: Called with the size of each block that was sent.
            once: Restore only if the cluster has no keys. The key ``kvnode/restored`` gets this value.
            timeout_s: For the whole restore.
            replace_acls: Also replace the ACLs. By default a cluster that has ACLs keeps them.
            bump_index: Continue this far above the archive's index, to cover the indexes and fencing tokens
                that were issued after it was saved.
            on_report: Called with the server's report. By default skipped records are logged as warnings.
        """
        connections = await self.requester.open()
        from kvnode.client import snapshots

        return await snapshots.restore(
            connections,
            archive,
            size,
            progress,
            once=once,
            timeout_s=timeout_s,
            replace_acls=replace_acls,
            bump_index=bump_index,
            on_report=on_report,
        )


def _login(method: str | None, token_file: str | None) -> Login | None:
    """Return how to log in; None: not at all."""
    if method is None:
        method = os.environ.get("KVNODE_AUTH_METHOD")
    if not method:
        return None
    from kvnode.client.login import login_of

    return login_of(method, token_file)
