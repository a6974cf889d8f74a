"""A simulated cluster on small volumes that real data fills."""

from dataclasses import replace
from itertools import count
from typing import Any

from kvnode.server.agent.settings import fit_to_size
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.cluster import Machine, SimulatedCluster

CAPACITY = 8 << 20
VALUE = bytes(range(1, 256)) * 128


class SmallCluster(SimulatedCluster):
    """Three voters that ``n0`` leads, whose state takes the share ``full`` of each volume."""

    def __init__(self, full: float, voters: int = 3, **settings: Any) -> None:
        settings.setdefault("log_bytes_max", CAPACITY // 32)
        super().__init__(0, bootstrap_expect=voters, **settings)
        self.settings = fit_to_size(self.settings, CAPACITY)
        self.keys = int(full * CAPACITY) // len(VALUE)
        self._writes = count()
        for number in range(voters):
            self.add(f"n{number}")
        self.first = self.found().led_by(0)
        self.overwrite(self.keys, pause_s=0.1)
        self.run(2.0)

    def add(self, name: str) -> Machine:
        machine = super().add(name)
        machine.disk.capacity = CAPACITY
        return machine

    def join(self, name: str, *, is_agent: bool, chunk_s: float = 0.0) -> Machine:
        """Start an empty node, and wait until its snapshot begins. Each chunk takes ``chunk_s``."""
        machine = self.add(name)
        machine.settings = replace(self.settings, bootstrap_expect=0, read_replica=is_agent)
        self.network.snapshot_delays[name] = chunk_s
        machine.start()
        self.until(lambda: machine.events("snapshot_receiving"))
        return machine

    def overwrite(self, writes: int, pause_s: float = 0.25) -> None:
        """Write the keys in turn through the first machine. Every write must succeed."""
        for _ in range(writes):
            number = next(self._writes)
            self.submit(self.first, KvSet(b"%d" % (number % self.keys), VALUE, number))
            self.run(pause_s)

    def has_all_data(self, machine: Machine) -> bool:
        return machine.replica.store.digest == self.first.replica.store.digest
