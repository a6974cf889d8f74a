"""Shows who uses an address before a command acts on it, because it may belong to a balancer or a proxy."""

from kvnode.cli.cluster.clients import (
    REQUIRES_KVNODE,
    address_table,
    cluster_usage,
    missing_members,
    token_table,
)
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import ask, fail, print_message
from kvnode.errors import NotNow, PermissionDenied


def confirm_address(cluster: ClusterAccess, address: str, question: str, *, yes: bool) -> None:
    """Print the recent users of an IP address on stderr, and exit with 1 unless the operator agrees.

    ``question`` is a sentence such as ``Limit 10.0.0.7?``. ``yes`` is the command's ``--yes``: the users are
    still shown, but nothing is asked. A script without it fails, because the end of input means no.
    """
    show_users(cluster, address)
    if not yes and not ask(question):
        fail("nothing was changed; pass --yes to proceed without confirmation")


def show_users(cluster: ClusterAccess, address: str) -> None:
    """Print the recent users of an IP address on stderr, with a warning if there are several."""
    for line in _describe_users(cluster, address):
        print_message(line)


def _describe_users(cluster: ClusterAccess, address: str) -> list[str]:
    unknown = f"Warning: the users of {address} are unknown"
    try:
        usage = cluster_usage(cluster, address=address)
    except PermissionDenied:
        return [f"{unknown}: listing them requires operator:read"]
    except NotNow as error:
        return [f"{unknown}: {error}"]
    if usage is None:
        return [f"{unknown}: {REQUIRES_KVNODE}"]
    warnings = [f"Warning: {warning}" for warning in missing_members(usage).values()]
    if not usage["Addresses"]:
        return [f"No member that responded has seen {address} recently.", *warnings]
    lines = address_table(usage["Addresses"]).splitlines()
    if usage["Tokens"]:
        lines += ["", f"Tokens seen at {address} (their load includes other addresses):"]
        lines += token_table(usage["Tokens"]).splitlines()
    if usage["Truncated"]:
        lines.append("Further tokens were seen, and are not listed.")
    if usage["Anonymous"]:
        lines.append("Requests without a token were seen. They may come from several applications.")
    if len(usage["Tokens"]) + usage["Anonymous"] > 1:
        warnings.append(
            f"Warning: several clients share {address}. It may be a load balancer or a proxy."
        )
    return lines + warnings
