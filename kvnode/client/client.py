"""``KvnodeClient``, the asynchronous client."""

import json as json_module
import math
import os
import socket
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping, Sequence
from typing import Any, Self
from urllib.parse import parse_qsl, quote

from kvnode.client import results
from kvnode.client.acl import Acl
from kvnode.client.catalog import Catalog
from kvnode.client.catalog_results import SessionInfo, parse_sessions
from kvnode.client.concurrency.background import Work
from kvnode.client.concurrency.callbacks import CallbackThread
from kvnode.client.durations import Duration, limit_seconds, positive_seconds, seconds
from kvnode.client.environment import Environment
from kvnode.client.handles import LiveConfigHandle, LockHandle, SessionHandle
from kvnode.client.holding import Holding, HoldOptions, Lock, follow_holder, hold_lock, hold_session
from kvnode.client.keys import Keys
from kvnode.client.live_config import Follower, LiveConfig
from kvnode.client.locks import Lease
from kvnode.client.network.destination import Credentials, DefaultDestination
from kvnode.client.network.requester import Requester
from kvnode.client.releasing import CLEAN_UP_S, best_effort
from kvnode.client.results import KVPair, Member, RaftPeer
from kvnode.client.routes import (
    DEFAULT_WAIT_S,
    Consistency,
    Reply,
    address_list,
    make_query,
    milliseconds,
    path_segment,
    raw_value,
)
from kvnode.client.snapshots import Snapshots
from kvnode.client.tls import ClientTls
from kvnode.client.transactions import Transaction
from kvnode.client.undo import Undo
from kvnode.client.upkeep.config_copy import ConfigCopy
from kvnode.common.text.decoding import parse_duration_s
from kvnode.errors import BadRequest

__all__ = ["Consistency", "KvnodeClient"]


class KvnodeClient(Snapshots, Keys, Undo, Catalog, Acl):
    """An asynchronous client for one cluster. Use it as an async context manager, or call ``close``.

    Every duration is a number of seconds, a ``timedelta``, or a string such as ``10s``.

    Args:
        addresses: The addresses of one or more nodes, as ``http://host:port`` or ``host:port``, in a list
            or separated by commas. The client uses the first until it fails, then fails over to the next.
            Defaults to ``KVNODE_HTTP_ADDR``, or else ``http://127.0.0.1:8500``. Only then do ``tls`` and
            ``token`` default to the environment, whose credentials may not be meant for another address.
        timeout_s: The timeout of one call, including retries. Must be positive.
        connect_timeout_s: The timeout of one connection attempt.
        patient: Whether to keep retrying until ``timeout_s`` if no address is reachable. If False, each
            address is tried once.
        tls: The TLS settings for ``https://`` addresses. Without ``addresses``, defaults to
            ``KVNODE_CACERT`` and the other variables of the command line. Otherwise the system's CAs are
            trusted.
        idempotent: Send key writes with an ``Idempotency-Key``, so that they can be retried safely when
            the outcome of an attempt is unknown. Such retries are sent only to kvnode, never to Consul.
        token: The secret of an ACL token. Without ``addresses`` and ``auth_method``, defaults to
            ``KVNODE_HTTP_TOKEN`` or the content of ``KVNODE_HTTP_TOKEN_FILE``. An empty string sends no
            token.
        auth_method: The auth method to log in with if there is no token; closing the client logs out.
            Defaults to ``KVNODE_AUTH_METHOD``.
        auth_token_file: The file with the bearer token for the login. Defaults to
            ``KVNODE_AUTH_TOKEN_FILE``, or else the pod's service account token.
        http_auth: ``user:password`` for a proxy that requires HTTP Basic authentication, unless an address
            contains credentials. Without ``addresses``, defaults to ``KVNODE_HTTP_AUTH``.
        frozen_after_s: Stop renewing the locks, sessions and registrations of an event loop that has been
            blocked for this long, or has ended. By default they are still renewed, with a warning that
            ``math.inf`` turns off. It has no effect on ``SyncKvnodeClient``.

    In addition to the errors that it documents, every method can raise ``BadRequest`` (the request is
    invalid and had no effect), ``NotNow`` or a subclass (a temporary failure; check ``took_effect``),
    and ``RemoteProtocolError`` (the response is malformed).
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        timeout_s: Duration = 30.0,
        connect_timeout_s: Duration = 3.0,
        patient: bool = True,
        tls: ClientTls | None = None,
        idempotent: bool = True,
        token: str | None = None,
        auth_method: str | None = None,
        auth_token_file: str | None = None,
        http_auth: str | None = None,
        frozen_after_s: Duration | None = None,
    ) -> None:
        """Create the client without connecting.

        Raises:
            BadRequest: An address or the token is malformed, or a TLS file cannot be used.
        """
        credentials = Credentials(tls, token, auth_method, auth_token_file, http_auth)
        self._cleanups, self._callbacks = {}, CallbackThread()
        self._frozen_after_s = None if frozen_after_s is None else math.inf
        if frozen_after_s is not None and frozen_after_s != math.inf:
            self._frozen_after_s = positive_seconds("frozen_after_s", frozen_after_s)
        addresses = address_list(addresses) if isinstance(addresses, str) else addresses
        super().__init__(
            Requester(
                DefaultDestination(credentials)
                if addresses is None
                else credentials.destination(list(addresses), Environment()),
                timeout_s=seconds("timeout_s", timeout_s),
                connect_timeout_s=limit_seconds("connect_timeout_s", connect_timeout_s),
                patient=patient,
                idempotent=idempotent,
            )
        )

    async def __aenter__(self) -> Self:
        """Return the client. Connections are opened on demand."""
        await self.requester.load()
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Close every connection."""
        await self.close()

    async def close(self) -> None:
        """End everything that ``start`` or ``acquire`` began, and close every connection.

        Idempotent; a later call opens new connections.
        """
        deadline = time.monotonic() + 2 * CLEAN_UP_S
        try:
            for key in reversed(self._cleanups.copy()):
                if (cleanup := self._cleanups.pop(key, None)) is not None:
                    await best_effort(cleanup(), deadline - time.monotonic())
        finally:
            self._callbacks.close()
            await self.requester.close()

    async def request(
        self,
        method: str,
        path: str,
        *,
        params: Mapping[str, str | int | None] | None = None,
        json: Any = None,
        body: bytes | str | None = None,
    ) -> Reply:
        """Send any request of the HTTP API, with the client's failover, credentials and errors.

            queries = (await client.request("GET", "/v1/query")).json()

        A GET is retried after every temporary failure, and returns status 404 if the object does not exist.
        Any other request is retried only if it certainly had no effect.

        Args:
            method: The HTTP method.
            path: The route, such as ``/v1/agent/self``. It can have a query string.
            params: Query parameters. True sends only the name; None and False are omitted. ``index``
                extends the timeout by the wait time.
            json: A body to send as JSON.
            body: A body to send unchanged.
        """
        if json is not None:
            if body is not None:
                raise BadRequest("pass either json or body, not both")
            body = json_module.dumps(json)
        path, _, query_string = path.partition("?")
        query = parse_qsl(query_string, keep_blank_values=True) + make_query(**(params or {}))
        is_read = method.upper() == "GET"
        return await self.requester.request(
            method.upper(),
            "/" + quote(path.removeprefix("/"), safe="/%:", errors="surrogateescape"),
            query,
            body=None if body is None else raw_value(body),
            safe=is_read,
            allow_missing=is_read,
            wait_s=_wait_s(dict(query)),
        )

    def live_config(
        self,
        prefix: str,
        *,
        on_change: Callable[[LiveConfig], object] | None = None,
        cache_dir: str | os.PathLike[str] | None = None,
        defaults: Mapping[str, str] | None = None,
        follow_forks: bool = True,
        cache_group_access: bool = False,
    ) -> LiveConfigHandle:
        """Keep a local copy of the keys under a prefix, in a block or from ``start`` to ``close``.

            async with client.live_config("shop/") as config:
                ...  # config["workers"] is the current value of shop/workers

        The mapping is complete when the block begins, and keeps its last state during an outage.

        Args:
            prefix: The folder of the keys. A missing trailing slash is added.
            on_change: A function or coroutine function, called with the mapping after each later change.
                Its exceptions are logged. Changes in quick succession may be combined. The mapping keeps
                changing during the call, so read related keys from ``snapshot()``.
            cache_dir: A directory for a copy of the keys. If the cluster is unavailable, the mapping starts
                from the copy within 3 s, and catches up later. Use one directory for each token.
            defaults: The values to start from in that case if there is no copy.
            follow_forks: Whether a forked child also updates the mapping and calls ``on_change``.
            cache_group_access: Also accept a copy that one of this process's groups can write, as on a volume
                with Kubernetes' ``fsGroup``. The process's user must still own it.
        """

        async def begin(config: LiveConfig) -> Work:
            copy = None
            if cache_dir is not None:
                copy = ConfigCopy(cache_dir, config._prefix, group_access=cache_group_access)
            follower = Follower(self, config, on_change, copy, defaults, follow_forks)
            return await follower.begin()

        return LiveConfigHandle(self.requester, prefix)._bind(self._cleanups, begin)

    # -- coordination ---------------------------------------------------------------------------------

    def lock(
        self,
        name: str,
        *,
        limit: int = 1,
        wait_s: Duration | None = None,
        value: bytes | str = b"",
        ttl_s: Duration = 15.0,
        lock_delay_s: Duration = 15.0,
        on_lost: Callable[[], object] | None = None,
        start_disconnected: bool = False,
    ) -> LockHandle:
        """Hold a distributed lock, in a block or from ``acquire`` to ``release``.

            async with client.lock("deploy") as lock:
                ...  # exclusive; lock.index is a fencing token

        It is compatible with ``consul lock``. If it is lost, the block is cancelled and raises ``LockLost``.

        Args:
            name: The prefix of the lock's keys.
            limit: The maximum number of concurrent holders. All holders must use the same limit.
            wait_s: How long to wait for the lock. 0 does not wait, and None waits forever. In an outage,
                the call ends up to 3 s later.
            value: A value that identifies the holder to other clients.
            ttl_s: The session's TTL. The lock is lost if the session is not renewed within this time.
            lock_delay_s: How long the lock stays unavailable after its holder's session is invalidated.
            on_lost: A function or coroutine function, called when the lock is lost, to stop work that
                cannot be cancelled, such as threads. Its exceptions are logged.
            start_disconnected: Keep waiting even if no session can be created within the client's timeout.

        Entering the block raises ``Timeout`` after ``wait_s``, ``BadRequest`` if the keys are used for
        something else, and ``NotNow`` if no session can be created. A later outage does not end the wait.
        """
        content = raw_value(value)
        options = HoldOptions(on_lost=on_lost, start_disconnected=start_disconnected)

        async def begin(timeout_s: float | None) -> Holding[Lock]:
            label = f"lock {name} at {socket.gethostname()}"
            lease = Lease(
                self, name=label, ttl_s=ttl_s, lock_delay_s=lock_delay_s, delete=limit > 1
            )
            limit_s = wait_s if timeout_s is None else timeout_s
            return await hold_lock(
                lease, name, value=content, limit=limit, wait_s=limit_s, options=options
            )

        return LockHandle(self._cleanups, begin)

    def election(
        self,
        name: str,
        candidate: str,
        *,
        wait_s: Duration | None = None,
        ttl_s: Duration = 15.0,
        lock_delay_s: Duration = 15.0,
        on_lost: Callable[[], object] | None = None,
        start_disconnected: bool = False,
    ) -> LockHandle:
        """Campaign in a leader election, and be the leader for the duration of a block.

            async with client.election("scheduler", "host-1"):
                ...  # only one candidate runs this at a time

        This is a ``lock`` whose value is ``candidate``, with the same arguments and errors.
        """
        return self.lock(
            name, wait_s=wait_s, value=candidate, ttl_s=ttl_s, lock_delay_s=lock_delay_s,
            on_lost=on_lost, start_disconnected=start_disconnected,
        )  # fmt: skip

    def watch_election(self, name: str) -> AsyncGenerator[str]:
        """Yield the current leader of an election, and then each new one. An empty string means no
        leader.
        """
        return follow_holder(self, name)

    def session(
        self,
        name: str = "",
        *,
        ttl_s: Duration = 15.0,
        delete: bool = False,
        lock_delay_s: Duration = 15.0,
        on_lost: Callable[[], object] | None = None,
    ) -> SessionHandle:
        """Hold a session for the duration of a block. The keys that it locks are released when it ends.

            async with client.session(delete=True) as session:  # the key exists while this program runs
                await client.put("workers/7", "10.0.0.7", acquire=session.session_id)

        Args:
            name: A human-readable name for the session.
            ttl_s: The session expires if it is not renewed within this time. Renewal is automatic.
            delete: Delete the session's keys when it ends, instead of releasing them.
            lock_delay_s: How long the session's keys cannot be locked after it is invalidated.
            on_lost: Called when the session is lost. The block is also cancelled, and raises
                ``LockLost``.
        """
        return SessionHandle(
            self._cleanups,
            lambda _limit_s: hold_session(
                Lease(self, name=name, ttl_s=ttl_s, lock_delay_s=lock_delay_s, delete=delete),
                HoldOptions(on_lost=on_lost),
            ),
        )

    async def sessions(
        self, *, node: str = "", consistency: Consistency = "default"
    ) -> tuple[SessionInfo, ...]:
        """Return the sessions of all clients, or only those on one node."""
        route = f"node/{path_segment(node, 'node name')}" if node else "list"
        return parse_sessions(await self._get(f"/v1/session/{route}", make_query(consistency)))

    async def destroy_session(self, session_id: str) -> None:
        """Destroy any client's session, which releases its locks. An unknown ID is not an error."""
        await self._put(f"/v1/session/destroy/{path_segment(session_id, 'session ID')}")

    def transaction(self) -> Transaction[Coroutine[Any, Any, tuple[KVPair, ...]]]:
        """Start building a transaction. Nothing is sent until ``commit``.

        await client.transaction().put("a", "1").delete("b").commit()
        """
        return Transaction(self._commit)

    async def _commit(self, operations: bytes) -> tuple[KVPair, ...]:
        reply = await self.requester.request("PUT", "/v1/txn", body=operations, once=True)
        return results.parse_results(reply.body)

    # -- the cluster --------------------------------------------------------------------------------

    async def leader(self) -> str:
        """Return the leader's peer address as ``host:port``, or an empty string if there is no leader."""
        return results.parse_text(await self._get("/v1/status/leader"))

    async def members(self) -> tuple[Member, ...]:
        """Return the members that the contacted node knows, sorted by name."""
        return results.parse_members(await self._get("/v1/agent/members"))

    async def raft_peers(self, *, stale: bool = False) -> tuple[RaftPeer, ...]:
        """Return the Raft peers, sorted by name. With ``stale``, this works without a leader."""
        body = await self._get("/v1/operator/raft/configuration", make_query(stale=stale))
        return results.parse_peers(body)

    async def transfer_leadership(self, node_id: str | None = None) -> None:
        """Transfer leadership to the given voter, by default the most up-to-date one."""
        query = make_query(id=node_id)
        await self.requester.request("POST", "/v1/operator/raft/transfer-leader", query)

    async def remove_peer(
        self, *, node_id: str = "", address: str = "", readmit_s: Duration = 0
    ) -> None:
        """Permanently remove a member. Pass exactly one of ``node_id`` and ``address``.

        A node with the same name cannot rejoin for ``readmit_s`` seconds (at most 3600).
        """
        query = make_query(
            id=node_id or None,
            address=address or None,
            **{"readmit-after": milliseconds(readmit_s or None, "readmit_s")},
        )
        await self.requester.request("DELETE", "/v1/operator/raft/peer", query)


def _wait_s(query: Mapping[str, str]) -> float:
    """Return how long the server may block a request with these parameters."""
    if "index" not in query and "hash" not in query:
        return 0
    try:
        return parse_duration_s(query.get("wait") or "0s") or DEFAULT_WAIT_S
    except ValueError:
        return 0  # the server rejects the request
