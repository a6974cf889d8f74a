"""The autopilot configuration and its defaults."""

from typing import Final

from kvnode.server.config import SETTINGS
from kvnode.server.core.store.commands.cluster import AutopilotConfiguration
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.settings import ReplicaSettings

NS: Final = 10**9
CONTACT_THRESHOLD_S: Final = 0.2
"""Consul's default for ``LastContactThreshold``. Two heartbeat intervals are used if that is longer."""
_SETTINGS: Final = [each for each in SETTINGS.values() if each.section == "Autopilot"]


def autopilot_configuration(node: NodeContext) -> AutopilotConfiguration:
    """Return the stored autopilot configuration, or else this node's settings with the indexes 0."""
    return node.store.autopilot() or configured_autopilot(node.settings)


def has_autopilot_settings(settings: ReplicaSettings) -> bool:
    """Whether an autopilot setting differs from its default."""
    return any(getattr(settings, each.name) != each.default for each in _SETTINGS)


def configured_autopilot(settings: ReplicaSettings) -> AutopilotConfiguration:
    """Return the autopilot configuration that the settings describe."""
    default_threshold_s = max(CONTACT_THRESHOLD_S, 2 * settings.heartbeat_ms / 1000)
    threshold_s = settings.autopilot_last_contact_threshold_s or default_threshold_s
    stabilization_s = settings.autopilot_server_stabilization_s or settings.promote_stable_s
    return AutopilotConfiguration(
        cleanup_dead_servers=settings.autopilot_cleanup_dead_servers,
        last_contact_threshold_ns=round(threshold_s * NS),
        max_trailing_logs=settings.autopilot_max_trailing_logs,
        min_quorum=settings.autopilot_min_quorum,
        server_stabilization_ns=round(stabilization_s * NS),
        redundancy_zone_tag="",
        disable_upgrade_migration=False,
        upgrade_version_tag="",
        create_index=0,
        modify_index=0,
    )
