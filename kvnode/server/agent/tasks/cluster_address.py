"""The background work of a node that serves the cluster's address (``cluster_hosts``, decision 0018)."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Final

import structlog

from kvnode.common.net.addresses import Address
from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.errors import KvnodeError
from kvnode.server.core.catalog import advice
from kvnode.server.core.catalog.findings import PER_KIND_MAX, Findings
from kvnode.server.core.catalog.ownership import Ownership, reason_to_stay
from kvnode.server.core.store.commands.cluster_node import read_front_nodes
from kvnode.server.core.store.commands.handover import HANDOVER_ITEMS_MAX, HandOver
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    MEMBER_SERVICE,
    checks_of,
    fold,
    is_membership_check,
)
from kvnode.server.core.store.encoding.records import HELD, key_range
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import catch_up, write_internal
from kvnode.server.replication.transport.resolve import Resolve

_LOG: Final = structlog.get_logger("kvnode.agent")

POLL_S: Final = 0.25
RESOLVE_INTERVAL_S: Final = 60.0
RESOLVE_TIMEOUT_S: Final = 10.0
LOCK_SCAN_INTERVAL_S: Final = 20.0
_ROWS_PER_ITERATION: Final = 100


async def resolve_hosts(hosts: ClusterHosts, resolve: Resolve) -> None:
    """Keep the IP addresses of the cluster's names current. A failed lookup keeps the previous ones."""

    async def follow(name: Address) -> None:
        retry_s = 1.0
        while True:
            pause_s = retry_s = min(2 * retry_s, RESOLVE_INTERVAL_S)
            with suppress(KvnodeError, TimeoutError):
                async with asyncio.timeout(RESOLVE_TIMEOUT_S):
                    hosts.set_resolved(name, await resolve(name))
                pause_s = RESOLVE_INTERVAL_S
            await asyncio.sleep(pause_s)

    await asyncio.gather(*map(follow, hosts.names))


async def report_endless_locks(replica: ReplicaFacade, findings: Findings) -> None:
    """On the leader, report the cluster's locks that nothing releases if their holders exit."""
    scanned_at = 0
    sessions: list[str] = []
    while True:
        await asyncio.sleep(LOCK_SCAN_INTERVAL_S)
        status = replica.status()
        if status.leader_id != status.node_id:
            continue
        with suppress(KvnodeError), closing(replica.store.view()) as view:  # it may have no data
            if view.meta.session_index != scanned_at:
                sessions = await _collect(_endless_sessions(view))
                scanned_at = view.meta.session_index
            keys = await _collect(_held_keys(view, sessions, PER_KIND_MAX + 1))
            lifetime_s = 1.5 * LOCK_SCAN_INTERVAL_S
            for key in keys[:PER_KIND_MAX]:
                findings.note(advice.endless_lock(key), lifetime_s)
            if len(keys) > PER_KIND_MAX:
                findings.note(advice.more_endless_locks(), lifetime_s)


def _endless_sessions(view: View) -> Iterator[str | None]:
    for session in view.each_session():
        yield None
        if session is None or session.node != CLUSTER_NODE or session.ttl_ns:
            continue
        if all(map(is_membership_check, checks_of(session))):
            yield session.session_id


def _held_keys(view: View, sessions: list[str], limit: int) -> Iterator[bytes | None]:
    for session_id in sessions:
        yield None
        start, stop = key_range(HELD, session_id.encode())
        for raw, _ in view.scan(start, stop):
            yield raw[len(start) :]
            limit -= 1
            if not limit:
                return


class Handover:
    """Hands the services and sessions that this node already has to the cluster, once."""

    def __init__(
        self,
        replica: ReplicaFacade,
        node: str,
        ownership: Ownership,
        configured: Callable[[], set[str]],
    ) -> None:
        """``configured`` returns the IDs of the services in this node's configuration files."""
        self._replica = replica
        self._node = node
        self._ownership = ownership
        self._configured = configured

    async def run(self) -> None:
        """Retry the handover until it has finished."""
        while self._ownership.hosts and self._ownership.kept is not None:
            with suppress(KvnodeError):  # there is no leader, or the node is not ready
                await self._hand_over(self._ownership.kept)
                self._ownership.kept = None
            await asyncio.sleep(POLL_S)

    async def _hand_over(self, kept: set[bytes]) -> None:
        await catch_up(self._replica)
        if read_front_nodes(self._replica.store.engine.get).get(self._node):
            return
        kept.update(map(fold, (MEMBER_SERVICE, *self._configured())))
        with closing(self._replica.store.view()) as view:
            services = await _collect(self._movable_services(view))
            sessions = await _collect(self._own_sessions(view))
        for start in range(0, max(len(services), len(sessions)), HANDOVER_ITEMS_MAX):
            part = slice(start, start + HANDOVER_ITEMS_MAX)
            service_ids = tuple(each for each in services[part] if fold(each) not in kept)
            session_ids = tuple(each for each in sessions[part] if fold(each) not in kept)
            await write_internal(self._replica, HandOver(self._node, service_ids, session_ids))
        await write_internal(self._replica, HandOver(self._node, is_last=True))
        _LOG.info("registrations_handed_over")

    def _movable_services(self, view: View) -> Iterator[str | None]:
        catalog = view.catalog()
        for service in catalog.each_service(self._node):
            yield None
            if service is not None:
                checks = catalog.checks_of(self._node, service.service_id)
                # Other checks came through the catalog API, whose client named this node.
                if all(check.is_local for check in checks) and not reason_to_stay(service, checks):
                    yield service.service_id

    def _own_sessions(self, view: View) -> Iterator[str | None]:
        for session in view.each_session():
            yield None
            # Without a TTL, only the failure of its node would ever end a session.
            if (
                session
                and session.node == self._node
                and (session.ttl_ns or not session.node_checks)
            ):
                yield session.session_id


async def _collect[T](ids: Iterator[T | None]) -> list[T]:
    found = []
    for count, each in enumerate(ids, 1):
        if each is not None:
            found.append(each)
        if count % _ROWS_PER_ITERATION == 0:
            await asyncio.sleep(0)
    return found
