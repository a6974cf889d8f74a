"""The definition of a planted bug (a mutant) for mutation testing."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from unittest import mock


@dataclass(frozen=True)
class Mutant:
    """A planted bug, and the simulation settings that must detect it."""

    name: str
    rule: str
    patch: Callable[[], Any]
    """Returns the context manager that plants the bug."""
    core: bool = False
    """Whether the Raft core's fuzzer must detect the bug, instead of the cluster simulation."""
    faults: tuple[str, ...] = ()
    """Cluster simulation only: the faults to inject, each with weight 1. Default: the seed's."""
    workloads: tuple[str, ...] = ()
    """Cluster simulation only: the workloads to run, each with weight 5. Default: the seed's."""
    undisturbed: bool = False
    """Cluster simulation only: run long commands without faults (``swarm.undisturbed``)."""
    by_lease: bool = False
    """Cluster simulation only: use settings that stress lease reads (``swarm.for_leases``)."""


def replacing(owner: Any, name: Any, value: Any) -> Callable[[], Any]:
    """Return a patch that replaces an attribute or a dictionary item with ``value``."""
    if isinstance(owner, dict):
        return lambda: mock.patch.dict(owner, {name: value})
    return lambda: mock.patch.object(owner, name, value)


MUTANTS: list[Mutant] = []


def plant(name: str, rule: str, patch: Callable[[], Any], **settings: Any) -> None:
    """Declare a planted bug. The arguments are the fields of ``Mutant``."""
    MUTANTS.append(Mutant(name, rule, patch, **settings))


def replaces(
    owner: Any, attribute: Any, name: str, rule: str, **settings: Any
) -> Callable[[Any], Any]:
    """Declare the decorated function as a planted bug that replaces an attribute of ``owner``.

    If its first parameter is named ``real``, that parameter receives the replaced function.
    """

    def declare(function: Any) -> Any:
        def bug(*args: Any, **options: Any) -> Any:
            return function(*bound, *args, **options)

        bound = []
        if function.__code__.co_varnames[0] == "real":
            bound.append(owner[attribute] if isinstance(owner, dict) else getattr(owner, attribute))
        plant(name, rule, replacing(owner, attribute, bug), **settings)
        return function

    return declare
