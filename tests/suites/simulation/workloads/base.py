"""The base class of workloads, which supply a feature's operations and invariants.

To add a workload, subclass ``Workload`` in a new module in this directory and list it in
``all_workloads.py``. Each workload's weight is drawn from its own random generator, so a new workload does
not change the draws of the others. During a run:

1. ``turn`` is called when a client is idle and this workload is chosen. It sends one request with
   ``Bench.write``, ``read`` or ``request``. The client's next operation is scheduled automatically.
2. Hooks report process starts, applied entries, events and commits.
3. After faults stop and the cluster has healed, ``missing`` must return None within 40 s
   (liveness). Then ``finish`` checks the final state.

Raise ``Violation`` as soon as an invariant fails. To keep runs deterministic, use only ``self.rng`` and
``client.rng`` for randomness, and never iterate over a set of strings. Use ``bench.note`` to count
events for the coverage report.
"""

import random
from typing import Any, ClassVar

from kvnode.server.core.raft.types import Membership
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.results import Value
from kvnode.server.core.store.store import Store
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.support.clock import derive


class Workload:
    """The operations and invariants of one feature. Subclasses must implement ``turn``."""

    name: ClassVar[str]
    """Also seeds the workload's random generator, so it must not change."""
    commands: ClassVar[tuple[type[Command], ...]] = ()
    """The commands that it covers. ``test_seeds.py`` requires that it gets each of them committed."""
    weights: ClassVar[tuple[float, ...]] = (0.0, 0.0, 2.0, 6.0)
    """Each seed picks one of these relative weights. The keys workload has 10, and 0 disables it."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.rng: random.Random = derive(bench.seed, f"workload/{self.name}")

    @classmethod
    def draw(cls, seed: int) -> float:
        """Return this workload's weight for a seed."""
        return derive(seed, f"workload/{cls.name}/weight").choice(cls.weights)

    def begin(self) -> None:
        """Prepare the workload before any node starts."""

    def turn(self, client: Client) -> None:
        """Send exactly one request with ``request``, ``read`` or ``write``. At least one node is up."""
        raise NotImplementedError

    def started(self, node: SimNode) -> None:
        """Handle a new process, whose replica exists but has not started yet."""

    def applied(self, node: SimNode) -> None:
        """Check a node after its store has applied entries."""

    def event(self, node: SimNode, what: str, fields: dict[str, Any]) -> None:
        """Handle an event that a node's replica traced."""

    def committed(self, index: int, command: Command, value: Value) -> None:
        """Handle the first commit of an entry. ``value`` is the oracle's result."""

    def members_changed(self, membership: Membership) -> None:
        """Handle the first commit of a membership change."""

    def missing(self) -> str | None:
        """Describe what must still happen after the clients have stopped, or return None."""
        return None

    def finish(self, store: Store) -> None:
        """Check the final state, on which all nodes have converged."""
