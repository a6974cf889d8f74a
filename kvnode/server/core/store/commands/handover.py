"""Commands that move services and sessions from a member to the cluster's node and back (decision 0018)."""

from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import ANY_SESSION, INTERNAL, applies
from kvnode.server.core.store.commands.catalog_apply import (
    move_service,
    remove_service,
    sessions_on,
    set_service,
)
from kvnode.server.core.store.commands.cluster_node import add_front_node, ensure_cluster_node
from kvnode.server.core.store.commands.permissions import Permission, write
from kvnode.server.core.store.commands.sessions import move_session
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    MEMBER_CHECK,
    Service,
    fold,
    is_expired,
)
from kvnode.server.core.store.encoding.validation import NonEmptyName, SessionId, at_most
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import Result

HANDOVER_ITEMS_MAX: Final = 50
"""Maximum number of services, and of sessions, in one entry."""


@since(Feature.CLUSTER_NODE)
class HandOver(NamedTuple):
    """Move services and sessions of a member to the cluster. Result: True.

    Missing ones are skipped, and so are those that are tied to a check that stays.
    """

    node: NonEmptyName
    service_ids: Annotated[tuple[NonEmptyName, ...], at_most(HANDOVER_ITEMS_MAX)] = ()
    session_ids: Annotated[tuple[SessionId, ...], at_most(HANDOVER_ITEMS_MAX)] = ()
    is_last: bool = False
    """Record that the member has finished, so that it keeps what is registered with it from now on."""


@applies(
    HandOver,
    15,
    INTERNAL,
    touches_checks=lambda move: [fold(each) for each in move.service_ids],
    ends_sessions=lambda *_: [ANY_SESSION],
)
def hand_over(batch: Batch, index: int, command: HandOver) -> Steps[Result]:
    """Move each service and session that can move. No check fails, and no session ends."""
    add_front_node(batch, command.node, has_finished=command.is_last)
    for service_id in command.service_ids:
        service = CatalogReader(batch).service(command.node, service_id)
        if service is not None and service.address:
            ensure_cluster_node(batch, index)
            yield from _hand_over_service(batch, index, service)
    for session_id in command.session_ids:
        session = batch.session(session_id.encode())
        if (
            session is not None
            and fold(session.node) == fold(command.node)
            and not session.service_checks
            and {fold(check) for check in session.node_checks} <= {fold(MEMBER_CHECK)}
        ):
            ensure_cluster_node(batch, index)
            move_session(batch, index, session, CLUSTER_NODE)
        yield
    return Result(True, index)


def _hand_over_service(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Move a service, unless the cluster has a better instance with its ID."""
    catalog = CatalogReader(batch)
    rival = catalog.service(CLUSTER_NODE, service.service_id)
    if rival is not None and _outranks(catalog, service, rival):
        former = rival._replace(node=rival.former_node, former_node="", via_cluster=True)
        if catalog.service(former.node, former.service_id) is None and (
            yield from move_service(batch, index, rival, former)
        ):
            yield from _hand_over_service(batch, index, service)
            yield from _leave_behind(batch, index, former)
            return
    moved = service._replace(node=CLUSTER_NODE, former_node=service.node, via_cluster=False)
    if rival is not None or not (yield from move_service(batch, index, service, moved)):
        yield from _leave_behind(batch, index, service)


def _outranks(catalog: CatalogReader, service: Service, rival: Service) -> bool:
    """Whether a service should replace the cluster's, which only one that was handed over allows."""

    def rank(one: Service) -> tuple[bool, bool, int]:
        checks = catalog.checks_of(one.node, one.service_id)
        is_failing = any(check.status == CRITICAL for check in checks)
        return not any(map(is_expired, checks)), not is_failing, one.create_index

    return bool(rival.former_node) and rival.name == service.name and rank(service) > rank(rival)


def _leave_behind(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Remove a service if it is a stale copy of the cluster's instance, and otherwise mark it."""
    catalog = CatalogReader(batch)
    kept = catalog.service(CLUSTER_NODE, service.service_id)
    checks = catalog.checks_of(service.node, service.service_id)
    is_stale = (
        kept is not None
        and kept.name == service.name
        and (
            (kept.address, kept.port) == (service.address, service.port)
            or any(map(is_expired, checks))
        )
    )
    if is_stale and not (yield from sessions_on(batch, checks)):
        yield from remove_service(batch, index, service)
    else:
        yield from set_service(batch, index, service._replace(via_cluster=True))


@since(Feature.CLUSTER_NODE)
class TakeBack(NamedTuple):
    """Return a service to the member that handed it over. Result: whether it moved."""

    node: NonEmptyName
    service_id: NonEmptyName


def _to_take_back(command: TakeBack, source: RowSource) -> list[Permission]:
    service = CatalogReader(source).service(CLUSTER_NODE, command.service_id)
    if service is None:
        return write("node", command.node.encode())
    permission = write("service", service.name.encode())[0]
    return [permission._replace(alternative=("node", command.node.encode()))]


@applies(
    TakeBack,
    16,
    _to_take_back,
    needs_fresh_rows=True,
    touches_checks=lambda move: [fold(move.service_id)],
    ends_sessions=lambda *_: [ANY_SESSION],
)
def take_back(batch: Batch, index: int, command: TakeBack) -> Steps[Result]:
    """Move a service with its checks and their sessions, if it came from this member."""
    catalog = CatalogReader(batch)
    service = catalog.service(CLUSTER_NODE, command.service_id)
    if (
        service is None
        or fold(service.former_node) != fold(command.node)
        or catalog.service(command.node, command.service_id) is not None
    ):
        return Result(False, index)
    moved = service._replace(node=service.former_node, former_node="")
    return Result((yield from move_service(batch, index, service, moved)), index)
