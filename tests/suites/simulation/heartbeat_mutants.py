"""Planted bugs in the heartbeats that need no log entry (RC-61)."""

from dataclasses import replace
from typing import Any

from kvnode.server.core.store.commands.catalog import Deregister
from kvnode.server.core.store.commands.table import DECLARATIONS
from kvnode.server.replication.replica.clocks import heartbeats
from kvnode.server.replication.replica.clocks.heartbeats import Heartbeats
from kvnode.server.replication.replica.clocks.unapplied_checks import UnappliedChecks
from tests.suites.simulation.mutant import plant, replaces, replacing

_WORKLOADS = ("heartbeats",)


@replaces(
    Heartbeats,
    "_renew_confirmed",
    "a heartbeat without confirming leadership",
    "RC-61",
    workloads=_WORKLOADS,
    faults=("freeze_leader",),
)
def _decides_alone(self: Heartbeats, _requester: Any, _term: Any, commands: Any, done: Any) -> None:
    """Let a deposed leader decide that a heartbeat changes nothing."""
    self._on_confirmed(commands, done, self._node.raft.log.commit_index, None)


@replaces(
    UnappliedChecks, "may_change", "a heartbeat overtakes an entry", "RC-61", workloads=_WORKLOADS
)
def _ignores_the_log(_self: UnappliedChecks, _check: Any, _update: Any) -> bool:
    """Compare a heartbeat only with the store."""
    return False


@replaces(Heartbeats, "__init__", "a heartbeat restarts no TTL", "RC-61", workloads=_WORKLOADS)
def _restarts_nothing(real: Any, *args: Any, restart_ttl: Any) -> None:
    """Acknowledge a heartbeat without an entry, and let its TTL run on."""
    real(*args, restart_ttl=lambda _check: None)


@replaces(
    heartbeats,
    "_succeeds_without_writing",
    "a heartbeat outlives its authorization",
    "access rules",
    workloads=("heartbeats", "access rules"),
)
def _ignores_acls(_store: Any, _command: Any) -> bool:
    """Acknowledge a heartbeat although the ACLs have changed since it was authorized."""
    return True


plant(
    "a command hides the checks that it changes",
    "RC-61",
    replacing(DECLARATIONS, Deregister, replace(DECLARATIONS[Deregister], touches_checks=None)),
    workloads=_WORKLOADS,
)
