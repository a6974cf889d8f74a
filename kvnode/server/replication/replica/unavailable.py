"""The errors of a node that cannot serve a request. Clients treat all of them as a missing leader."""

from kvnode.errors import NO_LEADER, STOPPING, NoLeader, Reason, cannot_serve


def stopping_error() -> NoLeader:
    """Return the error of a node that no longer accepts requests."""
    return NoLeader(STOPPING, reason=Reason.SHUTTING_DOWN)


def no_leader_error(state: str, reason: str) -> NoLeader:
    """Explain why a node knows no leader, from the fields of the same names in its ``Status``."""
    # A node that starts or joins cannot know better, and scripts that wait for it compare the whole message.
    if state in ("suspended", "removed", "failed"):
        message = cannot_serve(f"this node is out of service ({reason})")
        return NoLeader(message, reason=Reason.OUT_OF_SERVICE)
    return NoLeader(NO_LEADER)
