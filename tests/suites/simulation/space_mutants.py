"""Planted bugs in discarding the state to make space for a snapshot."""

from kvnode.server.replication.replica.state import incoming_snapshot
from tests.suites.simulation.mutant import plant
from tests.support.planted import rewriting

plant(
    "discard the state without a marker",
    "RC-79",
    rewriting(incoming_snapshot.switch_to_empty, "write_marker(snapshots, meta, DISCARDED)", ""),
    faults=("nearly_full",),
    workloads=("keys",),
)
