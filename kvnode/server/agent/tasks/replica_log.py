"""Logs the events of the Raft core and the replica: assigns their levels, and summarizes repeats."""

from collections.abc import Callable
from typing import Any, Final

import structlog

from kvnode.common.process.repeats import RepeatFilter
from kvnode.server.core.store.encoding.catalog import PASSING

_LOG = structlog.get_logger("kvnode.agent")

ERRORS: Final = frozenset({
    "cluster_replaced", "cluster_superseded", "completion_failed", "corruption_found", "digest_mismatch",
    "history_forked", "no_leader", "second_cluster_found", "volume_rolled_back", "healing_refused",
    "volume_full", "volume_nearly_full", "history_shortened", "quorum_nearly_full", "replication_paused",
    "commits_stalled",
})  # fmt: skip
WARNINGS: Final = frozenset({
    "clock_skewed", "corrupt_leader_replaced", "purge_incomplete", "read_cancelled", "scrub_failed",
    "disk_slow", "disk_stalled", "loop_stalled", "lost_quorum", "member_lost", "member_stuck",
    "member_unreachable", "removal_not_reached", "removed_from_cluster", "restore_given_up",
    "scale_unknown", "snapshot_send_failed", "transfer_abandoned", "volume_handed_over",
    "state_discarded", "old_data_not_removed", "space_not_reclaimed",
    "autopilot_settings_overridden", "node_not_invited", "copy_seen", "level_below_floor",
    "check_status_changed", "service_deregistered", "lock_lost", "log_lines_dropped",
})  # fmt: skip
_RETRIED: Final = frozenset({
    "became_candidate", "became_pre_candidate", "cluster_awaited", "joining_as_agent",
    "joining_as_server", "snapshot_needed", "snapshot_send_failed", "snapshot_sending",
})  # fmt: skip
"""Events that repeat until one of ``_PROGRESS`` occurs."""
_PROGRESS: Final = frozenset({"cluster_joined", "leader_known", "snapshot_sent"})
_DETAILS: Final = {
    "autopilot_settings_overridden": "the cluster's stored autopilot configuration differs from this "
    "node's settings, and takes precedence; change it with kvnode operator autopilot set-config",
    "became_pre_candidate": "no leader is known, so this node asks the voters for an election",
    "cluster_superseded": "this node has stopped serving in favor of a second cluster, and keeps its "
    "data; see Two clusters in docs/operations/disaster-recovery.md",
    "copy_seen": "a process at this address is starting with the identity of a running member; unless they "
    "share a directory, one of them runs on a copy; see docs/operations/identity.md",
    "joining_as_agent": "server is not set, so this node does not vote, like a Consul client agent; set "
    "server = true to make it a voter",
    "joining_as_server": "server is not set, but this node has the name of a voter",
    "node_not_invited": "an empty node at a join address has its own bootstrap_expect, so it may be meant "
    "for another cluster; run the command against this node to add it, or remove the address from retry_join",
    "second_cluster_found": "kvnode status shows which cluster serves, and what to do",
    "lost_quorum": "this leader cannot reach a majority of the voters, so it steps down",
}


class ReplicaLog:
    """Receives the replica's ``trace`` calls."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """``clock`` returns monotonic seconds."""
        self._clock = clock
        self._repeats = RepeatFilter()

    def write(self, event: str, fields: dict[str, Any]) -> None:
        """Log an event, unless it repeats one that was logged recently."""
        if event in _PROGRESS:
            self._repeats.clear()
        elif event in _RETRIED:
            key = (event, fields.get("to"), fields.get("reason"))
            summary = self._repeats.admit(key, self._clock())
            if summary is None:
                return
            fields = fields | summary
        if detail := _outage_detail(fields) if event == "no_leader" else _DETAILS.get(event):
            fields = {"detail": detail} | fields
        if event in ERRORS:
            _LOG.error(event, **fields)
        elif event == "check_status_changed" and fields["status"] == PASSING:
            _LOG.info(event, **fields)
        elif event in WARNINGS or "repeats" in fields:
            _LOG.warning(event, **fields)
        else:
            _LOG.info(event, **fields)


def _outage_detail(fields: dict[str, Any]) -> str:
    """Describe the effect of ``no_leader``, its likely cause and the remedy."""
    missing, voters, needed = fields["not_reached"], fields["voters"], fields["needed"]
    effect = "this node serves only stale reads"
    if not voters:
        return f"{effect}: it has not received the cluster's members; check the leader's log"
    if fields.get("removed"):
        return (
            f"{effect}: the cluster no longer lists it as a member, probably because it was removed long "
            "ago; move its data directory aside, start it again, and see docs/operations/identity.md"
        )
    if voters - len(missing) >= needed:
        return (
            f"{effect}, although it reaches a majority; check the other nodes' logs, and look for "
            "slow disks, CPU throttling and packet loss"
        )
    return (
        f"{effect}: it reaches {voters - len(missing)} of {voters} voters, and a leader needs {needed}; "
        f"start or reconnect {', '.join(missing)}"
    )
