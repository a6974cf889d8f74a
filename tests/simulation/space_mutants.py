"""Planted bugs in discarding the state to make space for a snapshot."""

from __future__ import annotations

from kvnode.replica.state import incoming_snapshot
from kvnode.replica.state.snapshot_space import SnapshotSpace
from tests.simulation.mutant import plant
from tests.support.planted import rewriting

for _name, _function, _correct, _wrong in (
    (
        "keep a state that leaves no space",
        SnapshotSpace._may_discard,
        "lacks_entry and",
        "False and",
    ),
    (
        "discard the state without a marker",
        incoming_snapshot.switch_to_empty,
        "write_marker(snapshots, meta, DISCARDED)",
        "",
    ),
    (
        "install a snapshot without a marker",
        incoming_snapshot.DirectSnapshot.commit,
        "write_marker(self._snapshots, self._meta, LOADED)",
        "",
    ),
):
    _patch = rewriting(_function, _correct, _wrong)
    plant(_name, "RC-79", _patch, faults=("nearly_full",), workloads=("keys",))
