"""Selects the nodes, services and checks of an archive that a restore brings into a cluster.

External nodes are restored. The services of a member belong to its agent, as in Consul, so a member that has
been running since the archive was saved gets nothing from it. A member that was *replaced* by one with the
same name (in a new cluster, or after its data was lost) gets its services back, because they have no other
copy. That does not happen if it already has a service that the archive lacks: its applications have
registered again under new IDs, and nothing would deregister the old ones.

The cluster's own node is treated like a member, but is restored whole into a cluster that lacks it.
"""

from collections.abc import Iterator

from kvnode.server.api.backup.archive import LoadedArchive
from kvnode.server.api.backup.archive.catalog import ArchivedCatalog, ArchivedNode, omit_records
from kvnode.server.api.backup.archive.omissions import Omissions
from kvnode.server.api.backup.archive.scratch import Table
from kvnode.server.core.store.commands.restore_catalog import is_member
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    MEMBER_SERVICE,
    Check,
    Node,
    checks_of,
    fold,
)
from kvnode.server.core.store.view import View


class SelectedCatalog:
    """The part of an archive's catalog that is restored."""

    def __init__(
        self, nodes: ArchivedCatalog, exceptions: dict[bytes, ArchivedNode | None]
    ) -> None:
        """``exceptions`` has the nodes that are restored in part or not at all, by folded name."""
        self._nodes, self._exceptions = nodes, exceptions

    def __iter__(self) -> Iterator[ArchivedNode]:
        return filter(None, (self._exceptions.get(fold(one.node.name), one) for one in self._nodes))

    def check(self, name: str, check_id: str) -> Check | None:
        """Return a selected check, or None."""
        node = self._exceptions.get(fold(name), self._nodes.get(name))
        return None if node is None else node.checks.get(fold(check_id))


def select_catalog(view: View, nodes: ArchivedCatalog, omissions: Omissions) -> SelectedCatalog:
    """Return the part of the catalog to restore into the cluster of ``view``, and report the rest."""
    current = filter(None, view.catalog().each_node())
    members = {fold(one.name): one for one in current if is_member(view.get, one.name)}
    member_ids = {one.node_id for one in members.values() if one.node_id}
    exceptions: dict[bytes, ArchivedNode | None] = {}
    for archived in nodes:
        member = members.get(name := fold(archived.node.name))
        if not archived.is_member and member is None and archived.node.node_id not in member_ids:
            continue
        exceptions[name] = None
        if not archived.is_member:
            reason = "a member of this cluster has the name or the ID of the node"
            omissions.add("node", reason, archived.node.name)
        elif member is None:
            if name == fold(CLUSTER_NODE):
                exceptions[name] = archived._replace(is_member=False)
                continue
            reason = "its agent is not a member of this cluster"
        elif member.node_id == archived.node.node_id:
            continue
        elif _has_new_services(view, member, archived):
            reason = "its agent has registered other services"
            archived = _missing_part(view, archived)
        else:
            exceptions[name] = _missing_part(view, archived)
            continue
        omit_records(omissions, archived, reason)
    return SelectedCatalog(nodes, exceptions)


def _has_new_services(view: View, member: Node, archived: ArchivedNode) -> bool:
    ids = (fold(one.service_id) for one in view.catalog().services(member.name))
    return any(key != fold(MEMBER_SERVICE) and key not in archived.services for key in ids)


def _missing_part(view: View, archived: ArchivedNode) -> ArchivedNode:
    """Return the services that the member lacks with their checks, and the node checks that it lacks."""
    catalog, name, scratch = view.catalog(), archived.node.name, archived.services.scratch
    missing = archived._replace(services=Table(scratch), checks=Table(scratch))
    for service in archived.services:
        if catalog.service(name, service.service_id) is None:
            missing.services[fold(service.service_id)] = service
    for check in archived.checks:
        has_owner = not check.service_id or fold(check.service_id) in missing.services
        if has_owner and catalog.check(name, check.check_id) is None:
            missing.checks[fold(check.check_id)] = check
    return missing


def report_ended_sessions(
    loaded: LoadedArchive, selected: SelectedCatalog, omissions: Omissions, view: View
) -> None:
    """Report the sessions that the store will leave out, because one of their checks is critical or gone.

    The store decides at the final entry (``CatalogMerge.ends``); this is the same decision on ``view``.
    """
    catalog = view.catalog()

    def has_failed(node: str, check_id: str) -> bool:
        is_on_member = is_member(view.get, node)
        check = catalog.check(node, check_id) if is_on_member else None
        if check is None:
            check = selected.check(node, check_id)
        return is_on_member if check is None else check.status == CRITICAL

    for session in loaded.all_sessions:
        if any(has_failed(session.node, check_id) for check_id in checks_of(session)):
            omissions.add("session", "one of its checks is critical or gone", session.session_id)
