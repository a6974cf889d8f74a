"""Finds the policies that name Consul's nodes, and so do not cover the node of the cluster's address."""

from collections.abc import Iterator
from typing import Final

from kvnode.cli.migration.inventory import ConsulInventory, Grantee, Inventory
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.rules import Access, Rule, parse_stored_rules
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, MEMBER_CHECK

_CLIENT_ACCESS: Final = {("session", Access.WRITE), ("session", Access.READ), ("node", Access.READ)}
"""The rules that applications need for a node. Write access to a node is for its agent."""
_READ_NODES: Final = Rule("node", "", True, Access.READ)


def policy_problems(consul: ConsulInventory, kvnode: Inventory) -> Iterator[str]:
    """Yield a message with the rule to add for each policy whose tokens would lose or gain access."""
    rules: dict[str, tuple[Rule, ...]] = {}
    for policy_id, policy in consul.policies.items():
        try:
            rules[policy_id] = parse_stored_rules(policy.rules).rules
        except ValueError:
            yield f"kvnode cannot parse the policy {policy.name}, and would reject its tokens"
    members = _members(kvnode)
    departing = _members(consul) - members
    for grantee in consul.grantees:
        for policy_id, rule in _uncovered_rules(grantee, rules, consul.default_policy):
            # A member with the same name takes the place of a Consul agent.
            is_unmatched_grant = rule.access is not Access.DENY and not _matches(rule, members)
            if _matches(rule, departing) or is_unmatched_grant:
                yield (
                    f"the policy {consul.policies[policy_id].name} has {rule}, which does not apply at "
                    f'the cluster\'s address; add {rule.resource} "{CLUSTER_NODE}" '
                    f'{{ policy = "{rule.access.name.lower()}" }}'
                )


def _uncovered_rules(
    grantee: Grantee, rules: dict[str, tuple[Rule, ...]], default_policy: str
) -> Iterator[tuple[str, Rule]]:
    """Yield the rules, with their policies, whose effect a token or role loses on the cluster's node."""
    own = [(each, rule) for each in grantee.policy_ids for rule in rules.get(each, ())]
    implied = [_READ_NODES] if grantee.has_service_identity else []
    authorizer = Authorizer(
        [*implied, *(rule for _, rule in own)], default_allow=default_policy == "allow"
    )
    for policy_id, rule in own:
        if rule.name and _is_lost(rule, authorizer):
            yield policy_id, rule


def _is_lost(rule: Rule, authorizer: Authorizer) -> bool:
    node = CLUSTER_NODE.encode()
    if rule.access is Access.DENY and rule.resource in ("node", "session"):
        return authorizer.allows(rule.resource, Access.READ, node)
    is_needed = (rule.resource, rule.access) in _CLIENT_ACCESS
    return is_needed and not authorizer.allows(rule.resource, rule.access, node)


def _members(inventory: Inventory) -> set[str]:
    return {node for node, check_id in inventory.live_checks() if check_id == MEMBER_CHECK}


def _matches(rule: Rule, nodes: set[str]) -> bool:
    if rule.is_prefix:
        return any(node.startswith(rule.name) for node in nodes)
    return rule.name in nodes
