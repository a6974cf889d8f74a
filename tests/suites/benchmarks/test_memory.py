"""The verdict of the memory benchmark on a node that grows, and on one that does not."""

from types import SimpleNamespace

import pytest

from benchmarks import memory


@pytest.mark.parametrize(
    ("lifetimes", "growth_ends", "expected"),
    [(15_000, 5000, True), (15_000, 15_000, False), (1000, 0, False)],
    ids=["full cache", "leak", "too short"],
)
async def test_only_a_plateau_passes(monkeypatch, lifetimes, growth_ends, expected) -> None:
    node = SimpleNamespace(target=None, private_mib=0.0)

    async def run_applications(_target, numbers: range) -> None:
        node.private_mib = 140 + min(numbers.stop, growth_ends) * 2 / 1024

    monkeypatch.setattr(memory, "run_applications", run_applications)
    assert await memory.levels_off(node, lifetimes) is expected
