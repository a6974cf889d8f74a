"""Explains a check's status for the log. It never quotes the output, which may contain URLs and secrets."""

import re
from typing import Final

from kvnode.server.core.catalog.assignment import is_run
from kvnode.server.core.store.encoding.catalog import (
    HTTP_STATUS,
    MAINTENANCE,
    PASSING,
    Check,
    is_expired,
    is_membership_check,
)

_NETWORK_FAILURE: Final = re.compile(
    ": (no response|connection refused|connection reset|no route to host|network is unreachable"
    "|certificate verify failed|TLS error|the server does not use TLS)"
)


def status_reason(check: Check, *, is_registration: bool = False) -> str:
    """Return why a check has its current status. ``is_registration`` is that of ``StatusChange``."""
    is_passing = check.status == PASSING
    if check.type == MAINTENANCE:
        return f"maintenance mode {'ended' if is_passing else 'began'}"
    if check.is_local and is_membership_check(check.check_id):
        return f"the member is {'reachable' if is_passing else 'unreachable'}"
    if not is_run(check):
        return "no heartbeat within the TTL" if is_expired(check) else "a client set the status"
    if is_registration:
        return "the check was registered again with this status"
    if check.type == "alias":
        return "the health of the alias's target changed"
    if is_passing:
        return f"the {check.type} probe succeeded"
    failure = f"the {check.type} probe failed"
    if match := HTTP_STATUS.match(check.output):
        return f"{failure}: status {match[1]}"
    if match := _NETWORK_FAILURE.search(check.output):
        return f"{failure}: {match[1]}"
    return failure
