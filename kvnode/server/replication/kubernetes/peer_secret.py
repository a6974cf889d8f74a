"""Removes ``allow-none`` from a generated peer secret once the upgrade is final and no member needs it.

A node that presents a secret cannot connect to one that has none. So the line first moves to the end, and
is removed only after every member presents the secret (``docs/operations/tls.md``).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from kvnode.errors import ApiServerFailed
from kvnode.server.replication.kubernetes.secrets import Secrets, without_allow_none
from kvnode.server.replication.transport.secret import ALLOW_NONE, SecretUse

POLL_S: Final = 2.0

Get = Callable[[str], Awaitable[Any]]
"""Sends a GET to the cluster, and returns the decoded JSON."""


async def require_peer_secret(
    secrets: Secrets, name: str, key: str, get: Get, timeout_s: float
) -> str:
    """Take the steps that are safe now, and return a message that describes the outcome.

    Args:
        secrets: The namespace's Secrets.
        name: The Secret with the peer secret.
        key: Its key in that Secret.
        get: Queries the cluster.
        timeout_s: How long to wait for the members to present the secret.

    Raises:
        KvnodeError: A request failed. The call is safe to retry.
    """
    text = (await secrets.read(name) or {}).get(key)
    if not text:
        raise ApiServerFailed(f"Secret {name} does not exist, or has no {key}")
    required = without_allow_none(text)
    if required == text:
        return f"Secret {name}: the peer secret is already required"
    obstacle = _lagging(await get("/settings"), SecretUse.ACCEPTED)
    upgrade = await get("/upgrade")
    if not obstacle and upgrade["level"] != upgrade["next_level"]:
        obstacle = "the upgrade is not finalized"
    if obstacle:
        return f"Secret {name}: kept {ALLOW_NONE}, because {obstacle}"
    presented = b"%b\n%b" % (required.rstrip(), ALLOW_NONE.encode())
    await secrets.replace(name, key, text, presented)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    while obstacle := _lagging(await get("/settings"), SecretUse.PRESENTED):
        if loop.time() >= deadline:
            return f"Secret {name}: kept {ALLOW_NONE} as the last line, because {obstacle}"
        await asyncio.sleep(POLL_S)
    await secrets.replace(name, key, presented, required)
    return f"Secret {name}: removed {ALLOW_NONE}; the pods require the secret within two minutes"


def _lagging(members: Sequence[Any], needed: SecretUse) -> str:
    """Describe a member that has not reached a step, or return an empty string."""
    steps = list(SecretUse)
    for member in members:
        name = member["Name"]
        if member["Error"]:
            return f"{name} did not report its settings: {member['Error']}"
        use = member["Settings"]["peer_secret_use"]
        if use == SecretUse.NONE:
            return f"{name} has no peer secret; give it a file with the secret, then {ALLOW_NONE}"
        if use not in steps[steps.index(needed) :]:
            return f"the first line of the peer secret of {name} is still {ALLOW_NONE}"
    return ""
