"""A fixture that starts ``kvnode agent`` processes with the flags of a test."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.processes import Agent


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Agent]]:
    """Start nodes with the given flags. Those still running after the test are killed."""
    nodes: list[Agent] = []

    def start(*flags: str, python: tuple[str, ...] | None = None) -> Agent:
        cwd = tmp_path / f"run-{len(nodes)}"
        cwd.mkdir()
        nodes.append(Agent(*flags, cwd=cwd, python=python))
        return nodes[-1]

    yield start
    for node in nodes:
        node.kill()
