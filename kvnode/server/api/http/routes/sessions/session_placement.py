"""Chooses between a node and the cluster for a new session that depends on an application's checks."""

from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.routes.services.agent_requests import AgentRequests
from kvnode.server.core.acl.filtered_store import unfiltered_catalog
from kvnode.server.core.catalog import advice
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, is_membership_check
from kvnode.server.core.store.readable import ReadableStore


def application_checks(command: SessionCreate) -> list[str]:
    """Return the IDs of a new session's checks, except for those that every member has."""
    ids = (*command.node_checks, *[check_id for check_id, _ in command.service_checks])
    return [check_id for check_id in ids if not is_membership_check(check_id)]


def place(
    agent: AgentRequests, request: Request, command: SessionCreate, store: ReadableStore
) -> tuple[SessionCreate, str]:
    """Return the command to propose, and a warning or an empty string. The store must be current."""
    scope = (
        agent.scope(request) if command.via_cluster else agent.scope_of_node(request, command.node)
    )
    if scope is None:
        return command, ""
    catalog = unfiltered_catalog(store)
    checks: dict[str, Check] = {}
    warning = ""
    for check_id in application_checks(command):
        target = agent.target(request, Check, check_id)._replace(scope=scope)
        check = target.in_scope(catalog)
        if check is None:
            check = agent.fallback(target)
            warning = advice.APPLIED_TO_CLUSTER
        if not isinstance(check, Check):
            target = agent.target(request, Check, check_id)
            return command, agent.explain_miss(request, target, store)
        checks[check_id] = check
    if any(check.node != CLUSTER_NODE for check in checks.values()):
        return command, ""
    renamed = {name: check.check_id for name, check in checks.items() if check.shared_id}
    command = command._replace(
        node_checks=tuple([renamed.get(name, name) for name in command.node_checks]),
        service_checks=tuple(
            [(renamed.get(name, name), namespace) for name, namespace in command.service_checks]
        ),
        via_cluster=True,
    )
    return command, warning
