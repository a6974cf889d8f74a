"""The upgrade steps that take effect when a node of the previous release restarts with this version."""

from collections.abc import Iterator

from kvnode.cli.upgrade.facts import Upgrade
from kvnode.cli.upgrade.helm_release import Release
from kvnode.cli.upgrade.steps import Settings
from kvnode.server.config.peer_port import CHOOSE_PROTECTION, is_only_peer_port_open, may_be_private


def restart_steps(upgrade: Upgrade, running: Settings) -> Iterator[str]:
    """Yield the steps that concern a node. ``running`` is empty if its present settings are not known."""
    config = upgrade.node.config
    has_acls = bool(running.get("acl_enabled") or (config is not None and config.acl_enabled))
    if upgrade.release is not None:
        yield from _release_steps(upgrade.release, has_acls=has_acls)
    elif has_acls:
        yield (
            "Backups will hold the secrets of tokens. Encrypt them with --recipient, or upgrade the command "
            "that saves them and pass --no-secrets."
        )
    if upgrade.new_address:
        yield (
            f"The node will advertise {upgrade.new_address} instead of 127.0.0.1, although its host has no "
            "default route. Set advertise if its peers, or its certificate, need another address."
        )
    has_peers = upgrade.identity is not None and bool(upgrade.identity.peers)
    if upgrade.identity is not None and not has_peers:
        yield "While this single node is stopped, its keys' TTLs and history_keep_s will not advance."
    if config and is_only_peer_port_open(config) and (has_peers or not may_be_private(config)):
        yield (
            "Unless a server's HTTP port is open to other hosts, the cluster will admit no new member, "
            f"because any host could join it. {CHOOSE_PROTECTION}."
        )


def _release_steps(release: Release, *, has_acls: bool) -> Iterator[str]:
    if has_acls and "plain_backups" in release.uses:
        yield (
            "The release's backups are not encrypted, and will hold the secrets of tokens. Set "
            "backup.encryption.recipients, or backup.tokenSecrets=false."
        )
    if (
        has_acls and not release.deployed_image
    ):  # without ``lookup``, every sync looks like an install
        yield (
            "With ACLs that deny, the NetworkPolicy will let health checks probe all pods. To keep the "
            "present policy, set networkPolicy.allowHealthChecks=false."
        )
    if "application_rules" in release.uses:
        yield (
            "Removing acl.applicationToken.rules will take back the access that it added. A rollback to "
            "0.10.0 needs a step first; see CHANGELOG.md."
        )
    if "route_timeout" in release.uses:
        yield 'If the Gateway rejects timeouts, as that of GKE does, set httpRoute.requestTimeout="".'
