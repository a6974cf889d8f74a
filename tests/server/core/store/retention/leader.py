"""A real trimmer that runs on a store without a cluster, in virtual time."""

from itertools import islice
from types import SimpleNamespace

from kvnode.server.config import Config
from kvnode.server.core.raft.types import Role
from kvnode.server.core.store.cluster_time import SECOND, ClusterTime
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.history import STAMP_TIME
from kvnode.server.core.store.encoding.ttls import stamp_time
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.write_log import WriteLog
from kvnode.server.replication.replica.state.history import HistoryTrimmer
from kvnode.server.replication.space.thresholds import Thresholds
from tests.support.store.checks import check

HOUR, DAY = 3600, 86_400
LIMIT = 400
RESERVE = 1 << 20


class Leader:
    """Applies commands at a time that the test advances, and trims as a leader does on each tick."""

    behind_s = 0
    """The error of the stamps, which the other clocks then do not confirm."""

    def __init__(self, engine, level=6, **settings):
        self.now, self.store, self.soon = 1e9, Store(engine), []
        self.node = SimpleNamespace(
            store=self.store,
            settings=Config(**{"history_entries_max": LIMIT, **settings}),
            stopped=False,
            rejects_new_data=False,
            is_leader=True,
            is_volume_full=False,
            is_below_floor=False,
            volume=SimpleNamespace(thresholds=Thresholds(RESERVE)),
            trace=lambda _event, _fields: None,
            raft=SimpleNamespace(role=Role.LEADER, is_transferring=False),
            scheduler=SimpleNamespace(
                time=lambda: self.now, call_soon=lambda *call: self.soon.append(call)
            ),
        )
        intake = SimpleNamespace(
            write=lambda command, done, **_: self.soon.append((done, self.apply(command), None))
        )
        self.trimmer = HistoryTrimmer(self.node, intake, self.time, lambda: False)
        self.apply(RaiseLevel(level))

    def time(self):
        """Return a time without marks, so that the stamps date the changes, as after an upgrade."""
        return ClusterTime(earliest=int((self.now + 2) * SECOND))

    def stamp(self):
        time_us = stamp_time(self.now - self.behind_s) | (not self.behind_s)
        return STAMP_TIME.pack(time_us)

    def apply(self, command):
        index = self.store.applied_index + 1
        return self.store.apply_batch([(index, command)], {index: self.stamp()})[0]

    def tick(self):
        self.trimmer.trim_if_needed()
        while self.soon:
            function, *arguments = self.soon.pop(0)
            function(*arguments)

    def write(self, command, pause_s=0.01):
        self.now += pause_s
        index = self.apply(command).index
        self.tick()
        return index

    def write_all(self, commands, pause_s=0.0001):
        """Apply commands in batches, as a busy cluster does, and return their indexes."""
        indexes = []
        commands = iter(commands)
        while log := list(enumerate(islice(commands, 500), self.store.applied_index + 1)):
            stamps = {}
            for index, _ in log:
                self.now += pause_s
                stamps[index] = self.stamp()
            self.store.apply_batch(log, stamps)
            indexes += stamps
            self.tick()
        return indexes

    def fill(self, prefix, count, value=b"v"):
        return [self.write(KvSet(b"%b%04d" % (prefix, number), value)) for number in range(count)][
            -1
        ]

    def churn(self, count=3 * LIMIT, keys=10, pause_s=0.01):
        for number in range(count):
            self.write(
                KvSet(b"busy/%d" % (number % keys), b"%d" % self.store.applied_index), pause_s
            )
        assert check(self.store) == []
        assert self.store.meta.history_rows + self.retained <= LIMIT + LIMIT // 16

    @property
    def retained(self):
        return sum(self.store.past().retention.rows)

    def values(self, key):
        found = self.store.history(key, limit=100, bytes_max=1 << 20).found
        return [each.pair and each.pair.value for each in found]

    def has(self, index):
        return WriteLog(self.store.past()).has(index)
