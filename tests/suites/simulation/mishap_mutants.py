"""Planted bugs in leaving, scrubbing, the wall clock and the compaction after a purge."""

from kvnode.server.replication.disk.log_format import verify_frames
from kvnode.server.replication.replica.membership.leaving.leave_request import LeaveRequest
from kvnode.server.replication.replica.state.purged_entries import EntryEraser
from kvnode.server.replication.replica.wall_clock import WallClock
from tests.suites.simulation.mutant import plant
from tests.support.planted import rewriting

plant(
    "a voter stops although its leave was rejected",
    "RC-80",
    rewriting(LeaveRequest._give_up, "MembershipRefused(text)", "None"),
    faults=("operator", "cut_isolate"),
    workloads=("keys",),
)
plant(
    "the scrubber skips the checksums of entries",
    "RC-82",
    rewriting(verify_frames, "crc32(data[body:stop]) != checksum", "False"),
    faults=("latent_corruption",),
    workloads=("keys",),
)
plant(
    "the fastest clock decides an expiry",
    "RC-83",
    rewriting(WallClock.read, "times[-quorum], times[quorum - 1]", "times[-1], times[-1]"),
    faults=("wrong_time",),
    workloads=("beyond consul",),
)
plant(
    "a purge stays in the log",
    "RC-84",
    rewriting(EntryEraser.advance, "return boundary.last", "return 0"),
    faults=("crash",),
    workloads=("change feed",),
)
