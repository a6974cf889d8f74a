"""The checks of the chaos tests must detect each deliberately planted bug."""

import random
from pathlib import Path

import pytest

from tests.suites.chaos.nemesis import Nemesis
from tests.support.chaos.guarantees import check_guarantees, healthy
from tests.support.chaos.machines import lacks_machines, lacks_strace, lacks_volumes
from tests.support.chaos.sandbox_cluster import VOLUME_MIB, sandbox_cluster
from tests.support.chaos.workload import Workload

pytestmark = [
    pytest.mark.soak,  # slow, and detection depends on timing
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]
ROUNDS = 8
"""Each bug must be detected within this many rounds of the faults that trigger it."""
LOST = "acknowledged writes are lost|more writes|exited unexpectedly"
INCONSISTENT = "no order explains|a value that nobody wrote|was given after|w/[^ ]* holds"


@pytest.mark.parametrize(
    ("bug", "faults", "sign"),
    [
        ("confirm_alone", ("leader_isolated", "stutter_leader"), INCONSISTENT),
        ("commit_alone", ("leader_isolated",), f"{LOST}|{INCONSISTENT}"),
        ("deny_unknown", ("kill_leader",), INCONSISTENT),
        ("sync_nothing", ("power_cut_all",), f"{LOST}|{INCONSISTENT}"),
        ("sync_once_more", ("eio_on_sync",), "an exit after a disk error"),
    ],
    ids=lambda value: value if isinstance(value, str) and value.isidentifier() else "",
)
async def test_a_planted_bug_is_found(
    tmp_path: Path, bug: str, faults: tuple[str, ...], sign: str
) -> None:
    volumes = "power_cut_all" in faults
    why = (volumes and lacks_volumes()) or ("eio_on_sync" in faults and lacks_strace())
    if why:
        pytest.skip(why)
    with pytest.raises(AssertionError, match=sign):
        await run_faults(
            tmp_path, ("tests.suites.chaos.planted_bugs", bug), faults, volumes=volumes
        )


async def run_faults(
    directory: Path, module: tuple[str, ...], faults: tuple[str, ...], *, volumes: bool
) -> None:
    """Inject the given faults under heavy load, because the bugs only affect in-flight requests."""
    mib = VOLUME_MIB * volumes
    async with sandbox_cluster(directory, volume_mib=mib, module=module) as cluster:
        await healthy(cluster)
        async with Workload(cluster, seed=7, clients=12, think_s=0.004) as load:
            nemesis = Nemesis(cluster, load, random.Random(7))
            for _ in range(ROUNDS):
                await nemesis.step(faults)
        await check_guarantees(cluster, load)
