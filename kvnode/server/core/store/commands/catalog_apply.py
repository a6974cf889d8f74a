"""Execution of the catalog commands.

The semantics follow Consul's state store, including its indexes. Each kind of read has its own index
(``advance_index``). A registration that changes nothing advances no index, and a change to a node or its
checks advances the indexes of its services. A session is invalidated by the same entry that makes one of its
checks critical, or that removes the check or the node.

The handlers are deterministic (RC-28) and never read a clock; the leader runs the timers (RC-61).
"""

from contextlib import closing

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.changes import (
    CheckChange,
    Deregistered,
    IndexChange,
    ServiceEvicted,
    StatusChange,
)
from kvnode.server.core.store.commands import maintenance_reasons, shared_ids
from kvnode.server.core.store.commands.admin_changes import note_maintenance
from kvnode.server.core.store.commands.base import ANY_SESSION, Extent, applies
from kvnode.server.core.store.commands.catalog import (
    SHARED_CHECK_ID,
    SHARED_SERVICE_ID,
    Deregister,
    Register,
    UpdateCheck,
)
from kvnode.server.core.store.commands.catalog_rows import advance_index, by_service_key, put_record
from kvnode.server.core.store.commands.check_names import touched_by_deregister, touched_by_register
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.cluster_node import ensure_cluster_node, read_front_nodes
from kvnode.server.core.store.commands.maintenance_reasons import Reasons
from kvnode.server.core.store.commands.permissions import (
    to_deregister,
    to_register,
    to_update_check,
)
from kvnode.server.core.store.commands.sessions import (
    SessionDestroy,
    destroy_session,
    move_session,
    rebind_session,
)
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CLUSTER_NODE,
    CRITICAL,
    EXTINCTION_INDEX,
    MAINTENANCE,
    MEMBER_CHECK,
    NODE_INDEX,
    PASSING,
    SERVICE_INDEX,
    Check,
    Node,
    Service,
    affects_services,
    check_key,
    checks_of,
    decode_check,
    decode_node,
    decode_service,
    fold,
    forget_decoded,
    is_outage_marker,
    is_unchanged,
    node_key,
    service_key,
    with_indexes,
    with_result,
    with_service,
)
from kvnode.server.core.store.encoding.records import (
    BOUND,
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    INDEXES,
    NODES,
    SERVICES,
    Session,
    find,
    key_range,
    named,
)
from kvnode.server.core.store.engine import Rows, RowSource
from kvnode.server.core.store.results import RefusalReason, Refused, Result, Value

_NO_NODE = "Missing node registration"
_RENAMED = "its node's ID was registered under another name"
_NO_SERVICE = "Missing service registration"


class RegistrationError(Exception):
    """A registration is invalid. The caller must discard its partial writes."""

    def __init__(self, reason: str, text: str = "") -> None:
        """``text`` is the message for the client, if it is more detailed than ``reason``."""
        super().__init__(text or reason)
        self.reason = reason


def _ended_by_register(command: Register, source: RowSource) -> list[bytes]:
    if command.sender:
        return [ANY_SESSION]  # it may rename a check
    service = command.service
    if service is not None and (
        service.node == CLUSTER_NODE or CatalogReader(source).claimed_by(service)
    ):
        return [ANY_SESSION]  # it may replace an instance on another node
    if command.record is not None:
        found = CatalogReader(source).node(command.node)
        if command.record.node_id != (found.node_id if found else ""):
            return [ANY_SESSION]  # it may rename another node, which removes that node
    if command.replace_checks:
        return [fold(command.node, "")]
    failing = [each for each in command.checks if each.status == CRITICAL or command.keep_status]
    return [fold(check.node, check.check_id) for check in failing]


@applies(
    Register,
    11,
    to_register,
    needs_fresh_rows=True,
    registrations=lambda command: [command],
    checks=lambda command: command.checks,
    touches_checks=touched_by_register,
    ends_sessions=_ended_by_register,
    adds_data=True,
)
def register(batch: Batch, index: int, command: Register) -> Steps[Result]:
    """Apply a registration, or none of it if any part is invalid."""
    fork = batch.fork()
    try:
        value = yield from register_in(fork, index, command)
    except RegistrationError as error:
        return Result(Refused(RefusalReason.REGISTRY, key=str(error).encode()), index)
    batch.merge(fork)
    return named(Result, (value, index, 0))


def register_in(batch: Batch, index: int, command: Register) -> Steps[Value]:
    """Write a registration to a forked batch, which the caller must discard on error. Return its result.

    Raises:
        RegistrationError: A referenced node or service is missing, or the node name is taken.
    """
    if command.node == CLUSTER_NODE:
        ensure_cluster_node(batch, index)
    found = CatalogReader(batch).node(command.node)
    if command.record is not None and not (found is not None and command.skip_node_update):
        yield from _set_node(batch, index, command.record, found, forced=command.forced)
    elif found is None:
        raise RegistrationError(_NO_NODE)
    value: Value = True
    service = command.service
    if service is not None:
        reasons: Reasons | None = None
        if command.sender and service.node == CLUSTER_NODE:
            reasons = yield from _plan_maintenance(batch, index, service)
            if shared_ids.replaces_live_instance(CatalogReader(batch), service):
                value = SHARED_SERVICE_ID
            service = shared_ids.with_displaced(batch, service)
            if shared_ids.keeps_instances(batch):
                service = yield from _claim_service_id(batch, index, service)
                if shared_ids.has_earlier(batch, service):
                    value = SHARED_SERVICE_ID
            yield from _clear_inherited_failures(batch, index, service)
        yield from _replace_other_instances(batch, index, service)
        yield from set_service(batch, index, service)
        if reasons is not None:
            yield from _inherit_maintenance(batch, index, service, reasons)
    for position, check in enumerate(command.checks):
        if command.sender and (yield from _claim_check_id(batch, index, check)):
            if value != SHARED_SERVICE_ID or not shared_ids.keeps_instances(batch):
                value = SHARED_CHECK_ID + position
            check = check._replace(shared_id=check.check_id if check.service_id else "")
        yield from set_check(
            batch, index, check, keep_status=command.keep_status, is_registration=True
        )
        yield
    if service is not None and command.replace_checks:
        kept = {fold(check.check_id) for check in command.checks}
        for check in (yield from _checks_of(batch, command.node, service.service_id)):
            # Without a source, as behind a proxy, the replica's own maintenance counts as that of the ID.
            if check.id_reason and service.source:
                yield from set_maintenance(batch, index, service, Reasons(of_id=check.id_reason))
            elif check.is_local and fold(check.check_id) not in kept:
                yield from remove_check(batch, index, check)
    return value


def _plan_maintenance(batch: Batch, index: int, service: Service) -> Steps[Reasons | None]:
    """Return the maintenance of an instance that is about to take an ID, or None if it keeps its own."""
    if read_level(batch.get) < Feature.ID_MAINTENANCE.level:
        return None
    catalog = CatalogReader(batch)
    holder = catalog.service(service.node, service.service_id)
    if holder is not None and any(reasons := maintenance_reasons.reasons_of(catalog, holder)):
        yield from set_maintenance(batch, index, holder, reasons)  # recorded before it loses the ID
    return maintenance_reasons.after_registration(batch, service)


def _inherit_maintenance(
    batch: Batch, index: int, service: Service, reasons: Reasons
) -> Steps[None]:
    noted = len(batch.admin_changes)
    yield from set_maintenance(batch, index, service, reasons)
    if reasons.of_id:
        del batch.admin_changes[noted:]  # the client that registers has not enabled it


def set_maintenance(batch: Batch, index: int, service: Service, reasons: Reasons) -> Steps[None]:
    """Write or remove the maintenance check of one of the cluster's instances."""
    catalog = CatalogReader(batch)
    if any(reasons):
        check = maintenance_reasons.check_for(catalog, service, reasons)
        yield from set_check(batch, index, check, is_registration=True)
    elif (stored := maintenance_reasons.stored_check(catalog, service)) is not None:
        yield from _deregister_check(batch, index, stored)


def _claim_service_id(batch: Batch, index: int, service: Service) -> Steps[Service]:
    """Set aside an instance that may still run, and give the ID back to the client's earlier instance.

    Returns the registration to write.
    """
    catalog = CatalogReader(batch)
    holder = catalog.service(service.node, service.service_id)
    if holder is not None and holder.address == service.address:
        return service
    own = shared_ids.earlier_instance(
        catalog, service.service_id, service.source or service.address
    )
    if own is not None and own.name != service.name:
        own = None  # the token was not authorized for it
    if own is not None and not service.source:  # another host updates the instance
        service = shared_ids.with_displaced(batch, service._replace(source=own.source))
    if holder is not None and shared_ids.stays_beside(catalog, holder, service):
        yield from _set_aside(batch, index, holder)
    elif holder is not None and own is not None:
        yield from remove_service(batch, index, holder)
    if own is not None:
        yield from _bring_back(batch, index, own, service.service_id)
    return service


def _set_aside(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Rename an instance and its checks, so that the requests of its successor cannot reach them."""
    for check in (yield from _checks_of(batch, service.node, service.service_id)):
        if not shared_ids.is_renamed(check):
            new_id = shared_ids.free_id(CatalogReader(batch), check, service)
            yield from _rename_check(batch, index, check._replace(shared_id=check.check_id), new_id)
    new_id = shared_ids.renamed_id(service.service_id, service.source)
    yield from _rename_service(batch, index, service._replace(displaced=()), new_id)


def _bring_back(batch: Batch, index: int, service: Service, service_id: str) -> Steps[None]:
    """Undo ``_set_aside``, except for the checks whose IDs are taken."""
    for check in (yield from _checks_of(batch, service.node, service.service_id)):
        is_free = CatalogReader(batch).check(check.node, check.shared_id) is None
        if check.shared_id and is_free:
            yield from _rename_check(batch, index, check, check.shared_id)
    yield from _rename_service(batch, index, service, service_id)


def _rename_service(batch: Batch, index: int, service: Service, new_id: str) -> Steps[None]:
    yield from set_service(batch, index, service._replace(service_id=new_id), service.create_index)
    for check in (yield from _checks_of(batch, service.node, service.service_id)):
        yield from set_check(batch, index, check._replace(service_id=new_id))
        yield
    yield from remove_service(batch, index, service)


def _clear_inherited_failures(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Make the failed checks of a displaced instance count as new ones of its successor.

    Otherwise the successor would not be alive until its first heartbeat, and two displaced clients could
    take the ID from each other forever.
    """
    if not service.displaced or read_level(batch.get) < Feature.CLEAN_TAKEOVER.level:
        return
    catalog = CatalogReader(batch)
    former = catalog.service(service.node, service.service_id)
    if former is not None and former.address != service.address:
        for check in shared_ids.failed_checks(catalog, former):
            yield from set_check(batch, index, check._replace(output=""))
            yield


def _claim_check_id(batch: Batch, index: int, check: Check) -> Steps[bool]:
    """Free the ID of a new check, and return whether another client uses it too.

    Another instance keeps its check under a new ID, because it would be passing without one.
    """
    catalog = CatalogReader(batch)
    holder = catalog.check(check.node, check.check_id)
    if holder is not None and fold(holder.service_id) == fold(check.service_id):
        if holder.source and holder.source != check.source:
            return shared_ids.is_alive(holder)
        return bool(holder.shared_id) and shared_ids.has_renamed(batch, check)
    if holder is not None:
        service = catalog.service(holder.node, holder.service_id)
        if service is None:
            return True
        new_id = shared_ids.free_id(catalog, holder, service)
        yield from _rename_check(batch, index, holder._replace(shared_id=holder.check_id), new_id)
    elif not shared_ids.has_renamed(batch, check):
        return False
    for own in (yield from _checks_of(batch, check.node, check.service_id)):
        if fold(own.shared_id) == fold(check.check_id):  # it had lost the ID earlier
            yield from _rename_check(batch, index, own, check.check_id)
    return True


def _rename_check(batch: Batch, index: int, check: Check, new_id: str) -> Steps[None]:
    yield from set_check(batch, index, check._replace(check_id=new_id))
    for session in (yield from sessions_on(batch, [check])):
        rebind_session(batch, index, session, check.check_id, new_id)
        yield
    yield from remove_check(batch, index, check)


def _replace_other_instances(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Keep an ID at the cluster's address to one instance, whichever node holds it."""
    if service.node == CLUSTER_NODE:
        yield from _remove_members_copies(batch, index, service)
        return
    catalog = CatalogReader(batch)
    claimed = catalog.claimed_by(service)
    if claimed is not None and (
        catalog.service(service.node, service.service_id) is not None
        or not (yield from move_service(batch, index, claimed, service))
    ):
        yield from remove_service(batch, index, claimed)


def _remove_members_copies(batch: Batch, index: int, service: Service) -> Steps[None]:
    for node in read_front_nodes(batch.get):
        copy = CatalogReader(batch).service(node, service.service_id)
        if copy is not None and copy.via_cluster and copy.name == service.name:
            yield from remove_service(batch, index, copy)


def _ended_by_deregister(command: Deregister, _source: RowSource) -> list[bytes]:
    if command.node == CLUSTER_NODE and command.service_id:
        return [ANY_SESSION]
    return [fold(command.node, "" if command.service_id else command.check_id)]


def _services_of_node(command: Deregister) -> list[Extent]:
    """Return the extent of a node's removal. A service with one check takes as long as four keys."""
    is_node = not (command.service_id or command.check_id)
    return [(command, key_range(SERVICES, fold(command.node) + b"\0"), 4)] if is_node else []


@applies(
    Deregister,
    12,
    to_deregister,
    needs_fresh_rows=True,
    extents=_services_of_node,
    touches_checks=touched_by_deregister,
    ends_sessions=_ended_by_deregister,
)
def deregister(batch: Batch, index: int, command: Deregister) -> Steps[Result]:
    """Remove a service, a check or a node."""
    if (result := (yield from batch.apply_precomputed(index, command))) is not None:
        return result
    node, service_id, check_id, if_critical, keeps_unbound, sender = command
    if if_critical:
        check = CatalogReader(batch).check(node, if_critical)
        if check is None or check.status != CRITICAL or check.service_id != service_id:
            return Result(True, index)
    if service_id:
        service = CatalogReader(batch).service(node, service_id)
        if service is None:
            return Result(not _was_handed_over(batch, node, service_id), index)
        if sender in service.displaced:
            # The ID may have been taken while this request was on its way.
            own = shared_ids.earlier_instance(CatalogReader(batch), service_id, sender)
            if own is None or own.name != service.name or not shared_ids.keeps_instances(batch):
                return Result(SHARED_SERVICE_ID, index)
            service, service_id = own, own.service_id
        shared_ids.retain_displaced(batch, service)
        batch.changes.append(Deregistered(node, service_key(node, service_id)))
        for each in (yield from _checks_of(batch, node, service_id)):
            batch.changes.append(Deregistered(node, check_key(node, each.check_id)))
        if if_critical:
            reason = f"the check {if_critical} was critical for DeregisterCriticalServiceAfter"
            batch.changes.append(ServiceEvicted(index, service, reason))
        elif node == CLUSTER_NODE:
            yield from _remove_members_copies(batch, index, service)
        yield from remove_service(batch, index, service)
    elif check_id:
        check = CatalogReader(batch).check(node, check_id)
        if check is None:
            moved = CatalogReader(batch).check(CLUSTER_NODE, check_id)
            return Result(not (moved and _was_handed_over(batch, node, moved.service_id)), index)
        yield from _deregister_check(batch, index, check)
    else:
        found = CatalogReader(batch).node(node)
        if found is not None:
            reason = "its node left the cluster" if keeps_unbound else ""
            yield from remove_node(batch, index, found, reason, keeps_unbound=keeps_unbound)
    return Result(True, index)


def _deregister_check(batch: Batch, index: int, check: Check) -> Steps[None]:
    batch.changes.append(Deregistered(check.node, check_key(check.node, check.check_id)))
    if is_outage_marker(check):
        batch.changes.append(StatusChange(index, check._replace(status=PASSING), check.status))
    yield from remove_check(batch, index, check)


def _was_handed_over(batch: Batch, node: str, service_id: str) -> bool:
    service = CatalogReader(batch).service(CLUSTER_NODE, service_id)
    return service is not None and fold(service.former_node) == fold(node)


def ended_by_result(node: str, check_id: str, status: str, source: RowSource) -> list[bytes]:
    """Return the ``ends_sessions`` of a command that calls ``store_result``."""
    if status != CRITICAL:
        return []
    catalog = CatalogReader(source)
    check = catalog.check(node, check_id)
    return [ANY_SESSION if check and _earlier_owner(catalog, check) else fold(node, check_id)]


def _earlier_owner(catalog: CatalogReader, check: Check) -> Service | None:
    service = catalog.service(check.node, check.service_id) if check.node == CLUSTER_NODE else None
    return service if service is not None and shared_ids.is_earlier(service) else None


def store_result(batch: Batch, index: int, check: Check) -> Steps[None]:
    """Write a check with a new result, and remove its instance if that is an earlier one that has gone.

    ``touches_checks`` need not name the instance's other checks. Those with a TTL have all expired, so no
    heartbeat can repeat their status.
    """
    yield from set_check(batch, index, check)
    if check.status != CRITICAL or not shared_ids.keeps_instances(batch):
        return
    catalog = CatalogReader(batch)
    service = _earlier_owner(catalog, check)
    if service is not None and not shared_ids.may_run(catalog, service):
        reason = f"another instance has its ID, and the check {check.check_id} failed"
        batch.changes.append(ServiceEvicted(index, service, reason))
        yield from remove_service(batch, index, service)


@applies(
    UpdateCheck,
    13,
    to_update_check,
    needs_fresh_rows=True,
    checks=lambda update: [update],
    touches_checks=lambda update: [fold(update.node, update.check_id)],
    ends_sessions=lambda new, source: ended_by_result(new.node, new.check_id, new.status, source),
)
def update_check(batch: Batch, index: int, command: UpdateCheck) -> Steps[Result]:
    """Store the result of a local check."""
    check = CatalogReader(batch).check(command.node, command.check_id)
    if check is None or not check.is_local or check.type != command.type:
        return Result(False, index)
    yield from store_result(batch, index, with_result(check, command.status, command.output))
    return named(Result, (True, index, 0))


# -- reading ----------------------------------------------------------------------------------------


def _rows(batch: Batch, table: bytes, prefix: bytes) -> Rows:
    """Yield the rows under a prefix in key order. The caller may change only those that it has received."""
    return batch.scan_in_order(*key_range(table, prefix))


def _raw_keys(batch: Batch, table: bytes, prefix: bytes) -> Steps[list[bytes]]:
    """Return the raw keys under a prefix in order, reading one row per step."""
    found: list[bytes] = []
    with closing(_rows(batch, table, prefix)) as rows:
        for raw, _ in rows:
            found.append(raw)
            yield
    return found


def _checks_of(batch: Batch, node: str, service_id: str) -> Steps[list[Check]]:
    """Return the checks of a service, ordered by ID."""
    prefix = fold(node, service_id) + b"\0"
    found: list[Check] = []
    with closing(_rows(batch, BY_SERVICE, prefix)) as rows:
        for row, _ in rows:
            raw = CHECKS + fold(node) + b"\0" + row[len(BY_SERVICE) + len(prefix) :]
            if (check := find(batch.get, raw, decode_check)) is not None:
                found.append(check)
            yield
    return found


# -- indexes ----------------------------------------------------------------------------------------


def service_index_name(name: str) -> str:
    """Return the name of the index that reads of this service report."""
    return f"service.{name}"


def _touch_services_of(batch: Batch, index: int, node: str) -> Steps[None]:
    """Advance the index of every service on a node, at most once per entry.

    A service that the entry writes later advances its own index, so a second pass would change nothing.
    """
    if batch.touched_nodes.get(fold(node)) == index:
        return
    batch.touched_nodes[fold(node)] = index
    with closing(_rows(batch, SERVICES, fold(node) + b"\0")) as rows:
        for row in rows:
            advance_index(batch, index, service_index_name(decode_service(*row).name))
            yield


def _instance_removed(batch: Batch, index: int, name: str) -> Steps[None]:
    """Update the indexes after an instance of a service was removed, possibly the last one."""
    prefix = fold(name) + b"\0"
    start = BY_NAME + prefix
    known = batch.instances.get(start)
    if known is None:
        with closing(batch.scan(*key_range(BY_NAME, prefix))) as rows:
            known = next((raw for raw, _ in rows), None)
    elif batch.get(known) is None:
        # Cache the last row. A node's services are removed in order, so this scan runs only once.
        left = yield from _raw_keys(batch, BY_NAME, prefix)
        known = left[-1] if left else None
    if known is not None:
        batch.instances[start] = known
        advance_index(batch, index, service_index_name(name))
        return
    raw = INDEXES + fold(service_index_name(name))
    old = batch.get(raw)
    if old is not None:
        batch.remove(raw, old)
    batch.changes.append(IndexChange(index, raw[1:]))
    advance_index(batch, index, EXTINCTION_INDEX)


# -- writing ----------------------------------------------------------------------------------------


def _drop(batch: Batch, raw: bytes) -> None:
    old = batch.get(raw)
    assert old is not None, "it was just read"
    batch.remove(raw, old)
    forget_decoded(raw)


def _set_node(
    batch: Batch, index: int, node: Node, found: Node | None, *, forced: bool
) -> Steps[None]:
    if found is not None and is_unchanged(node, found):
        return
    if node.node_id and (found is None or found.node_id != node.node_id):
        with closing(_rows(batch, NODES, b"")) as rows:
            for row in rows:
                yield
                other = decode_node(*row)
                if fold(other.name) == fold(node.name):
                    if other.node_id and not forced and _is_healthy(batch, other.name):
                        reason = _name_reserved_message(node, other)
                        raise RegistrationError(reason, f"failed inserting node: {reason}")
                elif other.node_id == node.node_id:
                    # The node was renamed. As in Consul, the old node is removed with its services and
                    # checks.
                    found = other
                    yield from remove_node(batch, index, other, _RENAMED, keeps_unbound=False)
    create = found.create_index if found is not None else index
    put_record(batch, node_key(node.name), with_indexes(node, create, index))
    advance_index(batch, index, NODE_INDEX)
    yield from _touch_services_of(batch, index, node.name)


def _name_reserved_message(node: Node, other: Node) -> str:
    return (
        f'Error while renaming Node ID: "{node.node_id}" ({node.address}): '
        f"Node name {node.name} is reserved by node {other.node_id} with name {other.name} "
        f"({other.address})"
    )


def _is_healthy(batch: Batch, node: str) -> bool:
    check = CatalogReader(batch).check(node, MEMBER_CHECK)
    return check is not None and check.status != CRITICAL


def set_service(batch: Batch, index: int, service: Service, created: int = 0) -> Steps[None]:
    """Write a service, whose node must exist. ``created`` is the create index of one that has moved."""
    raw = service_key(service.node, service.service_id)
    found = CatalogReader(batch).service(service.node, service.service_id)
    if found is not None and is_unchanged(service, found):
        return
    create = (created or index) if found is None else found.create_index
    put_record(batch, raw, with_indexes(service, create, index))
    end = b"\0" + raw[1:]
    is_renamed = found is not None and fold(found.name) != fold(service.name)
    if found is None or is_renamed:
        batch.overlay[BY_NAME + fold(service.name) + end] = b""
    advance_index(batch, index, SERVICE_INDEX)
    advance_index(batch, index, service_index_name(service.name))
    if found is not None and is_renamed:
        batch.overlay[BY_NAME + fold(found.name) + end] = None
        yield from _instance_removed(batch, index, found.name)


def set_check(
    batch: Batch,
    index: int,
    check: Check,
    *,
    keep_status: bool = False,
    is_registration: bool = False,
) -> Steps[None]:
    """Write a check. If it is critical, invalidate the sessions that are bound to it.

    Raises:
        RegistrationError: The check's node or service does not exist.
    """
    node = CatalogReader(batch).node(check.node)
    if node is None:
        text = f"failed inserting check: {_NO_NODE} on node {_quoted(check.node)}"
        raise RegistrationError(_NO_NODE, text)
    found = CatalogReader(batch).check(check.node, check.check_id)
    if check.service_id:
        service = CatalogReader(batch).service(check.node, check.service_id)
        if service is None:
            raise RegistrationError(_NO_SERVICE, missing_service_message(check))
        check = with_service(check, service)
    if keep_status and found is not None:
        check = with_result(check, found.status, found.output)
    if found is not None and found.status != check.status:
        batch.changes.append(StatusChange(index, check, found.status, is_registration))
    elif found is None and is_registration and is_outage_marker(check):
        batch.changes.append(StatusChange(index, check, PASSING, is_registration))
    if check.status == CRITICAL:
        yield from _end_sessions(batch, index, check.node, check.check_id, "became critical")
    batch.changes.append(named(CheckChange, (check,)))
    if found is not None and is_unchanged(check, found):
        return
    if check.type == MAINTENANCE or (found is not None and found.type == MAINTENANCE):
        note_maintenance(batch, found, check)
    create = index if found is None else found.create_index
    raw = check_key(check.node, check.check_id)
    put_record(batch, raw, with_indexes(check, create, index))
    has_moved = found is not None and fold(found.service_id) != fold(check.service_id)
    if found is not None and has_moved:
        batch.overlay[by_service_key(found)] = None
    batch.overlay[by_service_key(check)] = b""
    yield from _check_touched(batch, index, check)
    if found is not None and has_moved:
        yield from _check_left(batch, index, found)


def missing_service_message(check: Check) -> str:
    """Return the error message for a check whose service does not exist."""
    if check.is_local:
        return f"ServiceID {_quoted(check.service_id)} does not exist"
    return f"failed inserting check: {_NO_SERVICE} on node {_quoted(check.node)}"


def _quoted(name: str) -> str:
    return '"' + name.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _check_touched(batch: Batch, index: int, check: Check) -> Steps[None]:
    advance_index(batch, index, CHECK_INDEX)
    if check.service_id:
        advance_index(batch, index, service_index_name(check.service_name))
    elif _is_inherited(batch, check):
        yield from _touch_services_of(batch, index, check.node)


def _is_inherited(batch: Batch, check: Check) -> bool:
    """Whether a change to a check advances the indexes of all services on its node."""
    if check.service_id:
        return False
    return (
        affects_services(check.node, check.check_id)
        or read_level(batch.get) < Feature.SHARED_IDS.level
    )


def _check_left(batch: Batch, index: int, check: Check) -> Steps[None]:
    """Advance the indexes of the services that showed a check before it was moved or removed.

    The check's own copy of its service's name is outdated if the instance was renamed.
    """
    if read_level(batch.get) < Feature.FORMER_OWNER_INDEX.level:
        return
    if _is_inherited(batch, check):
        yield from _touch_services_of(batch, index, check.node)
    elif (service := CatalogReader(batch).service(check.node, check.service_id)) is not None:
        advance_index(batch, index, service_index_name(service.name))


def remove_check(batch: Batch, index: int, check: Check) -> Steps[None]:
    """Remove an existing check and invalidate its sessions."""
    yield from _check_touched(batch, index, check)
    yield from _check_left(batch, index, check)
    if _is_inherited(batch, check):
        advance_index(batch, index, SERVICE_INDEX)
    if check.type == MAINTENANCE:
        note_maintenance(batch, check, None)
    _drop(batch, check_key(check.node, check.check_id))
    batch.overlay[by_service_key(check)] = None
    batch.changes.append(CheckChange(check._replace(status="", is_local=False)))
    yield
    yield from _end_sessions(batch, index, check.node, check.check_id, "was deregistered")


def remove_service(batch: Batch, index: int, service: Service) -> Steps[None]:
    """Remove an existing service and its checks."""
    for check in (yield from _checks_of(batch, service.node, service.service_id)):
        yield from remove_check(batch, index, check)
    raw = service_key(service.node, service.service_id)
    _drop(batch, raw)
    batch.overlay[BY_NAME + fold(service.name) + b"\0" + raw[1:]] = None
    advance_index(batch, index, SERVICE_INDEX)
    advance_index(batch, index, CHECK_INDEX)
    yield from _instance_removed(batch, index, service.name)
    yield


def move_service(batch: Batch, index: int, service: Service, moved: Service) -> Steps[bool]:
    """Replace a service with ``moved`` on another node, which gets its checks and their sessions.

    Returns False and changes nothing if that node is missing or has one of the check IDs, or if a session
    also depends on a check that would stay behind.
    """
    catalog = CatalogReader(batch)
    checks = yield from _checks_of(batch, service.node, service.service_id)
    sessions = yield from sessions_on(batch, checks)
    movable = {fold(MEMBER_CHECK), *[fold(check.check_id) for check in checks]}
    if (
        catalog.node(moved.node) is None
        or any(catalog.check(moved.node, check.check_id) for check in checks)
        or any(fold(name) not in movable for session in sessions for name in checks_of(session))
    ):
        return False
    yield from set_service(batch, index, moved, service.create_index)
    for check in checks:
        yield from set_check(batch, index, check._replace(node=moved.node))
        yield
    for session in sessions:
        move_session(batch, index, session, moved.node)
        yield
    yield from remove_service(batch, index, service)
    return True


def sessions_on(batch: Batch, checks: list[Check]) -> Steps[list[Session]]:
    """Return the sessions that are bound to any of the checks, ordered by ID."""
    ids: set[bytes] = set()
    for check in checks:
        prefix = fold(check.node, check.check_id) + b"\0"
        rows = yield from _raw_keys(batch, BOUND, prefix)
        ids.update([raw[len(BOUND) + len(prefix) :] for raw in rows])
    return [session for each in sorted(ids) if (session := batch.session(each)) is not None]


def remove_node(
    batch: Batch, index: int, node: Node, reason: str, *, keeps_unbound: bool
) -> Steps[None]:
    """Remove an existing node with its services and checks. ``reason`` is empty if a client requested it."""
    prefix = fold(node.name) + b"\0"
    # Read the checks first, because a later scan would skip all removed rows within a single step.
    checks = yield from _raw_keys(batch, CHECKS, prefix)
    with closing(_rows(batch, SERVICES, prefix)) as rows:
        for row in rows:
            service = decode_service(*row)
            if reason:
                batch.changes.append(ServiceEvicted(index, service, reason))
            yield from remove_service(batch, index, service)
    for raw in checks:
        if (record := batch.get(raw)) is not None:
            yield from remove_check(batch, index, decode_check(raw, record))
        yield
    _drop(batch, node_key(node.name))
    advance_index(batch, index, NODE_INDEX)
    if not keeps_unbound:
        yield from _end_sessions(batch, index, node.name, "", "was deregistered")


def _end_sessions(batch: Batch, index: int, node: str, check_id: str, event: str) -> Steps[None]:
    """Invalidate the sessions that are bound to a check, or to the node if ``check_id`` is empty."""
    prefix = fold(node, check_id) + b"\0"
    with closing(_rows(batch, BOUND, prefix)) as rows:
        for raw, _ in rows:
            session_id = raw[len(BOUND) + len(prefix) :].decode("ascii")
            reason = f"the check {check_id} {event}" if check_id else f"the node {event}"
            yield from destroy_session(batch, index, SessionDestroy(session_id), reason)
            yield
