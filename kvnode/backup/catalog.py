"""Selects the nodes, services and checks of an archive that a restore brings into a cluster.

External nodes are restored. The services of a member belong to its agent, as in Consul, so a member that has
been running since the archive was saved gets nothing from it. A member that was *replaced* by one with the
same name (in a new cluster, or after its data was lost) gets its services back, because they have no other
copy. That does not happen if it already has a service that the archive lacks: its applications have
registered again under new IDs, and nothing would deregister the old ones.
"""

from __future__ import annotations

from kvnode.backup.archive import LoadedArchive
from kvnode.backup.archive.catalog import ArchivedNode, omit_record
from kvnode.backup.archive.omissions import Omissions
from kvnode.store.commands.restore_catalog import checks_of, is_member
from kvnode.store.encoding.catalog import CRITICAL, MEMBER_SERVICE, Check, Node, Service, fold
from kvnode.store.view import View


def select_catalog(
    view: View, nodes: tuple[ArchivedNode, ...], omissions: Omissions
) -> list[ArchivedNode]:
    """Return the part of the catalog to restore into the cluster of ``view``, and report the rest."""
    members = {
        fold(one.name): one for one in view.catalog().nodes() if is_member(view.get, one.name)
    }
    member_ids = {one.node_id for one in members.values() if one.node_id}
    selected = []
    for archived in nodes:
        member = members.get(fold(archived.node.name))
        if not archived.is_member:
            if member is None and archived.node.node_id not in member_ids:
                selected.append(archived)
                continue
            reason = "a member of this cluster has the name or the ID of the node"
            omissions.add("node", reason, archived.node.name)
        elif member is None:
            reason = "its agent is not a member of this cluster"
        elif member.node_id == archived.node.node_id:
            continue
        elif _has_new_services(view, member, archived):
            reason = "its agent has registered other services"
            archived = _missing_part(view, archived)
        else:
            selected.append(_missing_part(view, archived))
            continue
        records: tuple[Service | Check, ...] = (*archived.services, *archived.checks)
        for record in records:
            omit_record(omissions, record, reason)
    return selected


def _has_new_services(view: View, member: Node, archived: ArchivedNode) -> bool:
    known = {fold(MEMBER_SERVICE), *(fold(one.service_id) for one in archived.services)}
    return any(fold(one.service_id) not in known for one in view.catalog().services(member.name))


def _missing_part(view: View, archived: ArchivedNode) -> ArchivedNode:
    """Return the services that the member lacks with their checks, and the node checks that it lacks."""
    catalog, name = view.catalog(), archived.node.name
    services = [one for one in archived.services if catalog.service(name, one.service_id) is None]
    owners = {b"", *(fold(one.service_id) for one in services)}
    checks = [
        one
        for one in archived.checks
        if fold(one.service_id) in owners and catalog.check(name, one.check_id) is None
    ]
    return archived._replace(services=tuple(services), checks=tuple(checks))


def report_ended_sessions(
    loaded: LoadedArchive,
    selected: list[ArchivedNode],
    omissions: Omissions,
    view: View,
    *,
    is_complete: bool,
) -> None:
    """Report the sessions that the store will leave out, because one of their checks is critical or gone.

    The store decides at the final entry (``CatalogMerge.ends``); this is the same decision on ``view``. Only
    a complete restore treats a check that a member no longer has as a failed one.
    """
    staged = {fold(one.node, one.check_id): one for node in selected for one in node.checks}
    catalog = view.catalog()

    def has_failed(node: str, check_id: str) -> bool:
        is_on_member = is_member(view.get, node)
        check = catalog.check(node, check_id) if is_on_member or not is_complete else None
        check = check or staged.get(fold(node, check_id))
        return is_on_member and is_complete if check is None else check.status == CRITICAL

    for session in loaded.all_sessions:
        if any(has_failed(session.node, check_id) for check_id in checks_of(session)):
            omissions.add("session", "one of its checks is critical or gone", session.session_id)
