"""Autopilot's parameters: how the leader looks after the members."""

from __future__ import annotations

from typing import Final

from kvnode.replica.node import Node
from kvnode.store.commands.cluster import AutopilotConfiguration

NS: Final = 10**9
CONTACT_THRESHOLD_S: Final = 0.2
"""Consul's default; with slower heartbeats two of them."""
TRAILING_LOGS_MAX: Final = 250


def autopilot_configuration(node: Node) -> AutopilotConfiguration:
    """What is set, or what a cluster begins with; the indexes are 0 then."""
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
