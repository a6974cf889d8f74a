"""The autopilot configuration and its defaults."""

from __future__ import annotations

from typing import Final

from kvnode.replica.node import NodeContext
from kvnode.store.commands.cluster import AutopilotConfiguration

NS: Final = 10**9
CONTACT_THRESHOLD_S: Final = 0.2
"""Consul's default for ``LastContactThreshold``. Two heartbeat intervals are used if that is longer."""
TRAILING_LOGS_MAX: Final = 250


def autopilot_configuration(node: NodeContext) -> AutopilotConfiguration:
    """Return the stored autopilot configuration, or the defaults, whose indexes are 0."""
    stored = node.store.autopilot()
    if stored is not None:
        return stored
    settings = node.settings
    threshold_s = max(CONTACT_THRESHOLD_S, 2 * settings.heartbeat_ticks * settings.tick_s)
    return AutopilotConfiguration(
        cleanup_dead_servers=True,
        last_contact_threshold_ns=round(threshold_s * NS),
        max_trailing_logs=TRAILING_LOGS_MAX,
        min_quorum=0,
        server_stabilization_ns=round(settings.promote_stable_s * NS),
        redundancy_zone_tag="",
        disable_upgrade_migration=False,
        upgrade_version_tag="",
        create_index=0,
        modify_index=0,
    )
