"""The Raft core keeps the paper's safety properties under message and disk faults."""

import pytest

from tests.support.raft.fuzzer import CoreFuzz
from tests.support.seeds import BASE_SEED


@pytest.mark.parametrize(
    "numbers",
    [
        pytest.param(range(2), id="quick"),
        pytest.param(range(2, 20), id="slow", marks=pytest.mark.slow),
        pytest.param(range(20, 80), id="integration", marks=pytest.mark.integration),
        pytest.param(
            range(80, 1000), id="soak", marks=[pytest.mark.soak, pytest.mark.timeout(3600)]
        ),
    ],
)
def test_properties_hold_under_random_faults(numbers: range) -> None:
    """Raft fig. 3: safety holds under all faults, and the cluster makes progress once they end."""
    for number in numbers:
        seed = 1000 * BASE_SEED + number
        try:
            CoreFuzz(seed).run()
        except BaseException as error:
            error.add_note(f"reproduce with: CoreFuzz({seed}).run()")
            raise


def test_the_same_seed_gives_the_same_run() -> None:
    """Otherwise a failing seed could not be reproduced."""
    first, second = CoreFuzz(5), CoreFuzz(5)
    first.run(600)
    second.run(600)
    assert first.invariants.entries == second.invariants.entries
    assert first.invariants.votes == second.invariants.votes
