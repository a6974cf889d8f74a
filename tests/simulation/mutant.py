"""The definition of a planted bug (a mutant) for mutation testing."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal
from unittest import mock

Net = Literal["core", "cluster"]


@dataclass(frozen=True)
class Mutant:
    """A planted bug, and the simulation settings that must detect it."""

    name: str
    rule: str
    net: Net
    seeds: int
    """The bug must be detected within this many seeds, starting at 1."""
    patch: Callable[[], Any]
    """Returns the context manager that plants the bug."""
    faults: tuple[str, ...] = ()
    """Cluster simulation only: the faults to inject, each with weight 1. Default: the seed's."""
    workloads: tuple[str, ...] = ()
    """Cluster simulation only: the workloads to run, each with weight 5. Default: the seed's."""
    undisturbed: bool = False
    """Cluster simulation only: run long commands without faults (``swarm.undisturbed``)."""
    by_lease: bool = False
    """Cluster simulation only: use settings that stress lease reads (``swarm.for_leases``)."""
    equivalent: str = ""
    """If set, explains why the mutant is harmless. The test then requires that no seed fails."""


def replacing(owner: Any, name: str, value: Any) -> Callable[[], Any]:
    """Return a patch that replaces an attribute with ``value``."""
    return lambda: mock.patch.object(owner, name, value)
