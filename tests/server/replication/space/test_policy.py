"""The states of the disk-space policy, and the table that documents it."""

import re

import pytest

from kvnode.server.replication.space import policy
from kvnode.server.replication.space.policy import SpacePolicy, SpaceState
from kvnode.server.replication.space.thresholds import Thresholds

LEVELS = Thresholds.of_volume(1 << 30)
POLICY = SpacePolicy(LEVELS)
NORMAL, SHORT, FULL = SpaceState


def test_documented_table_matches_the_thresholds_and_states() -> None:
    names = list(vars(LEVELS))
    expected = []
    for name in names[: names.index("compaction")]:
        if not name.startswith(("resume_", "end_")):  # these levels end a restriction
            level = getattr(LEVELS, name)
            state = POLICY.next_state(NORMAL, level - 1, 0, is_borrowed=False, is_settling=False)
            expected.append((str(level >> 20), name, state.name))
    assert re.findall(r"^(\d+) +(\w+) +([A-Z]+) ", policy.__doc__, re.MULTILINE) == expected


@pytest.mark.parametrize(
    ("before", "free", "is_borrowed", "after"),
    [
        (NORMAL, LEVELS.reserve, False, NORMAL),
        (SHORT, LEVELS.resume_writes, False, SHORT),
        (SHORT, LEVELS.resume_writes + 1, False, NORMAL),
        (SHORT, LEVELS.full, False, SHORT),
        (FULL, LEVELS.resume_entries, False, FULL),
        (FULL, LEVELS.resume_entries + 1, False, SHORT),
        (NORMAL, LEVELS.sweep_floor, True, NORMAL),
        (FULL, LEVELS.sweep_floor, True, SHORT),
    ],
)
def test_next_state_depends_on_the_previous_one(
    before: SpaceState, free: int, is_borrowed: bool, after: SpaceState
) -> None:
    assert POLICY.next_state(before, free, 0, is_borrowed=is_borrowed, is_settling=True) is after


@pytest.mark.parametrize(("state", "is_short"), [(NORMAL, False), (SHORT, True), (FULL, True)])
def test_only_a_shortage_has_an_error_message(state: SpaceState, is_short: bool) -> None:
    message = "the volume is nearly full, 262144 KiB of it must stay free"
    if state is FULL:
        message += ", and even deletes do not fit"
    assert state.is_short is is_short
    assert POLICY.write_refusal(state) == (message if is_short else "")
