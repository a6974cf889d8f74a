"""Compares the pods' settings, and adds a warning to each pod that differs from the others.

A node cannot tell by itself that it is the exception, so these conditions exist only in ``/pods``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from kvnode.auth.restrictions import Restrictions
from kvnode.conditions import ActiveCondition, Severity, declare
from kvnode.replica.facade import PodStatus

_ACL_WEAKER: Final = "acl_weaker"
"""The condition of the members with the stricter ACLs. It is public, so its message names no member."""

_ACL_BYPASS: Final = declare(
    "acl_bypass",
    Severity.WARNING,
    meaning="The node is one of the members that `acl_weaker` counts. The gauge omits this code.",
    remedy="Give it the ACL settings of the other members, and restart it.",
)
_SETTING_DIFFERS: Final = declare(
    "setting_differs",
    Severity.WARNING,
    meaning="The server's `value_bytes_max`, `session_ttl_min_s` or `dns_domain` is not that of most "
    "servers, so a request may succeed at one and fail at another. The gauge omits this code.",
    remedy="Give all servers the same value. The route /settings lists their values.",
)


def with_differences(pods: list[PodStatus]) -> list[PodStatus]:
    """Return the pods with a warning on each member that has weaker ACLs or another shared setting."""
    members = [pod for pod in pods if pod.membership]
    bypasses = list(_acl_bypasses(members))
    differences = [*bypasses, *_differing_settings(members)]
    compared = []
    for pod in pods:
        added = [condition for address, condition in differences if address == pod.address]
        # Once the weaker member is named, the warnings of the others would only point away from it.
        replaced = _acl_weaker_message(pod) if bypasses else ""
        lines = [line for line in pod.warning.splitlines() if line != replaced]
        warning = "\n".join([*lines, *(each.message for each in added)])
        compared.append(pod._replace(conditions=(*pod.conditions, *added), warning=warning))
    return compared


def _acl_weaker_message(pod: PodStatus) -> str:
    return next((each.message for each in pod.conditions if each.code == _ACL_WEAKER), "")


def _acl_bypasses(members: list[PodStatus]) -> Iterator[tuple[str, ActiveCondition]]:
    """Yield the address and the warning of each member that another one reports as weaker."""
    # A starting agent announces the strictest mode, so a stricter mode alone proves nothing.
    stricter = {Restrictions.from_mode(pod.acl_mode) for pod in members if _acl_weaker_message(pod)}
    for pod in members:
        own = Restrictions.from_mode(pod.acl_mode)
        if pod.acl_mode and any(map(own.is_weaker_than, stricter)):
            cause = "its ACL settings are weaker" if own.acl_enabled else "its ACLs are disabled"
            message = f"{cause}, so its clients bypass the ACLs of the other members"
            yield pod.address, _ACL_BYPASS.with_message(message)


def _differing_settings(members: list[PodStatus]) -> Iterator[tuple[str, ActiveCondition]]:
    """Yield the address and a warning for each server's value that no majority of the servers has."""
    servers = [pod for pod in members if pod.membership != "read-replica"]
    counts = Counter(setting for pod in servers for setting in pod.settings)
    for pod in servers:
        for name, value in pod.settings:
            others = [
                each.name for each in servers if dict(each.settings).get(name, value) != value
            ]
            if len(others) >= counts[name, value]:
                # The values are omitted, because reading a member's settings needs agent:read.
                message = f"its {name} differs from that of {', '.join(others)}"
                yield pod.address, _SETTING_DIFFERS.with_message(message)
