"""Keeps ACLs that are on only by default from locking out the clients of an existing release.

The Secret of the ACL tokens records the release's default policy, because it outlives an uninstall as the
volumes do. It also holds the error for pods that ``kubectl apply`` starts without waiting for the Job.
"""

from typing import Final

from kvnode.server.replication.kubernetes.past import Past
from kvnode.server.replication.kubernetes.secrets import Secrets

POLICY_KEY: Final = "default-policy"
ERROR_KEY: Final = "startup-error"
OFF: Final = "off"


async def admit_acls(secrets: Secrets, name: str, past: Past, policy: str, error: str) -> bool:
    """Decide whether the release may run with a default policy, and record the outcome in a Secret.

    Args:
        secrets: The namespace's Secrets.
        name: The Secret of the ACL tokens.
        past: How the release has run so far.
        policy: The default policy that the release is about to get, or ``off``.
        error: The message for a rejection. It is empty if the operator chose the policy.

    Raises:
        ApiServerFailed: A request failed. The call is safe to retry.
    """
    stored = await secrets.read(name)
    if stored is None and policy == OFF:
        return True
    recorded = (stored or {}).get(POLICY_KEY, b"").decode()
    weaker = [
        previous
        for previous in _previous_policies(past, recorded)
        if error and previous != policy and (previous == OFF or policy == "deny")
    ]
    outcome = {POLICY_KEY: weaker[0] if weaker else policy, ERROR_KEY: error if weaker else ""}
    await secrets.store(name, {key: text.encode() for key, text in outcome.items()})
    return not weaker


def _previous_policies(past: Past, recorded: str) -> list[str]:
    """Return the policies that clients may rely on. Ready pods outrank the record, which rollbacks skip."""
    policies = [spec.acl_policy for spec in past.current]
    if past.has_ready_pods or past.is_new:
        return policies
    if recorded:
        return [*policies, recorded]
    policies += [spec.acl_policy for spec in past.earlier]
    return [*policies, OFF] if past.has_retained_claim else policies
