"""The metrics of the CPU, the disk, memory, Raft and the peer transport. Values are read at each scrape."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from time import thread_time

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.common.process.cpu_wait import cpu_wait_s
from kvnode.errors import KvnodeError
from kvnode.server.agent.settings import volume_bytes
from kvnode.server.api.http.metrics import histogram_family
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.journal import ThreadJournal
from kvnode.server.replication.disk.rocks import RocksEngine
from kvnode.server.replication.replica.replica import Replica
from kvnode.server.replication.transport.metrics import TransportMetrics

_PER_PEER = (
    ("frames_out", "Frames sent to the peer."),
    ("bytes_out", "Bytes sent to the peer."),
    ("frames_in", "Frames received from the peer."),
    ("bytes_in", "Bytes received from the peer."),
    ("dropped", "Raft messages dropped because the connection was down or its buffer was full."),
    ("connects", "Connections established to the peer."),
    ("disconnects", "Connections to the peer that were lost."),
)
_TOTALS = (
    ("accepted", "Connections accepted on the peer port."),
    ("refused", "Handshakes rejected by this node or by a peer."),
    ("secret_refused", "Peers that did not prove the peer secret."),
    ("tls_refused", "Peers rejected because they lacked TLS or a valid certificate."),
    ("protocol_errors", "Connections closed because a peer violated the protocol."),
    ("strangers_dropped", "Connections closed before the handshake."),
    ("messages_foreign", "Raft messages from other clusters that were ignored."),
    ("identity_conflicts", "Times that two processes used the same node ID."),
    ("requests_timed_out", "Requests to peers that timed out."),
    ("snapshots_sent", "Snapshots sent to peers."),
    ("snapshots_received", "Snapshots received from a leader."),
)


@dataclass(eq=False)
class NodeCollector(Collector):
    """Exports the metrics of the components that have no collector of their own."""

    replica: Replica
    journal: ThreadJournal
    data_dir: DataDir
    transport: TransportMetrics

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics."""
        yield from _loop_cpu()
        yield from self._raft()
        yield from self._disk()
        yield self._memory()
        yield from self._peers()

    def _disk(self) -> Iterator[Metric]:
        """Yield the log's syncs, the size of the data and the volume's free space."""
        yield CounterMetricFamily(
            "kvnode_log_syncs", "Syncs of the Raft log to disk.", value=self.journal.syncs
        )
        yield histogram_family(
            "kvnode_log_sync_duration_seconds",
            "Time to write a batch to the Raft log and sync it to disk.",
            self.journal.sync_durations,
        )
        yield GaugeMetricFamily(
            "kvnode_store_size_bytes",
            "Size of RocksDB's table files and write buffers, including data that awaits compaction.",
            value=engine_of(self.replica).size_bytes(),
        )
        yield GaugeMetricFamily(
            "kvnode_log_calls_pending",
            "Raft log operations that wait for the disk.",
            value=self.journal.pending(),
        )
        yield GaugeMetricFamily(
            "kvnode_log_spare_missing",
            "1 while the volume has no space for the log's next segment.",
            value=float(self.journal.spare_missing),
        )
        yield GaugeMetricFamily(
            "kvnode_volume_full",
            "1 while the volume is full and the log accepts no entries.",
            value=float(self.replica.storage.disk_space.monitor.is_full),
        )
        with suppress(KvnodeError, OSError):  # a failing volume must not fail the scrape
            free, size = self.data_dir.free_bytes(), volume_bytes(self.data_dir.path)
            yield GaugeMetricFamily(
                "kvnode_volume_free_bytes", "Free space on the data volume.", value=free
            )
            yield GaugeMetricFamily(
                "kvnode_volume_size_bytes", "Size of the data volume.", value=size
            )

    def _raft(self) -> Iterator[Metric]:
        """Yield commit latency, leader changes, pending and rejected requests, scrubbing and clock skew."""
        statistics = self.replica.consensus.driver.statistics
        pending = self.replica.requests.pending
        yield histogram_family(
            "kvnode_raft_commit_duration_seconds",
            "Time from appending a batch of entries to committing it. Observed by the leader.",
            statistics.commit_durations,
        )
        yield CounterMetricFamily(
            "kvnode_raft_leader_changes",
            "Elections of a new leader that this node has seen.",
            value=statistics.leader_changes,
        )
        yield CounterMetricFamily(
            "kvnode_raft_writes_failed",
            "Accepted writes that failed for a temporary reason, such as a timeout or a lost leader.",
            value=pending.writes_failed,
        )
        yield GaugeMetricFamily(
            "kvnode_volume_low",
            "1 while the free space is below the reserve, so that a leader rejects writes that add data.",
            value=float(self.replica.space_state.is_short),
        )
        yield GaugeMetricFamily(
            "kvnode_raft_history_conflict",
            "1 while this node knows of a second cluster, or of a member with a different history.",
            value=float(bool(self.replica.history_conflict)),
        )
        yield GaugeMetricFamily(
            "kvnode_raft_requests_pending",
            "Reads and writes that wait for a leader, a commit or the store.",
            value=pending.count,
        )
        scrubber = self.replica.storage.scrubber
        yield CounterMetricFamily(
            "kvnode_scrub_passes",
            "Background verifications of this node's files that found no corruption.",
            value=scrubber.passes,
        )
        yield CounterMetricFamily(
            "kvnode_scrub_bytes",
            "Bytes read by background verification.",
            value=scrubber.bytes_read,
        )
        yield GaugeMetricFamily(
            "kvnode_scrub_corrupt",
            "1 if background verification has found a corrupt file.",
            value=float(bool(scrubber.problem)),
        )
        yield GaugeMetricFamily(
            "kvnode_clock_skew_seconds",
            "How far this node's clock is ahead of the median of its own and the voters' clocks.",
            value=self.replica.wall_clock.skew_s,
        )

    def _memory(self) -> Metric:
        """Return the size of the log and the caches. The rest of the process's memory belongs to Python."""
        parts = {"log": self.replica.raft.log.bytes, **engine_of(self.replica).memory()}
        memory = GaugeMetricFamily(
            "kvnode_memory_bytes",
            "Memory used by the retained log, RocksDB and the row cache.",
            labels=("part",),
        )
        return _filled(memory, parts.items())

    def _peers(self) -> Iterator[Metric]:
        """Yield the totals of the transport, and its metrics for each current member."""
        for name, text in _TOTALS:
            value = float(getattr(self.transport, name))
            yield CounterMetricFamily(f"kvnode_peers_{name}", text, value=value)
        counters = self.transport.peers
        members = self.replica.raft.membership.nodes()
        peers = [(node, counters[node]) for node in members if node in counters]
        for name, text in _PER_PEER:
            family = CounterMetricFamily(f"kvnode_peer_{name}", text, labels=("peer",))
            yield _filled(family, ((node, getattr(found, name)) for node, found in peers))
        rtt = GaugeMetricFamily(
            "kvnode_peer_rtt_seconds", "Round-trip time of the last ping, or 0.", labels=("peer",)
        )
        yield _filled(rtt, ((node, found.rtt_s) for node, found in peers))


def _loop_cpu() -> Iterator[Metric]:
    """Yield the times of the event loop's thread, which is the one that serves a scrape."""
    yield CounterMetricFamily(
        "kvnode_loop_cpu_seconds",
        "CPU time of the event loop, which can use at most one core.",
        value=thread_time(),
    )
    if (waited_s := cpu_wait_s()) is not None:
        yield CounterMetricFamily(
            "kvnode_loop_cpu_wait_seconds",
            "Time for which the event loop had work but no core. Linux only.",
            value=waited_s,
        )


def engine_of(replica: Replica) -> RocksEngine:
    """Return the replica's current storage engine, which a restore replaces."""
    engine = replica.store.engine
    assert isinstance(engine, RocksEngine)
    return engine


def _filled(
    family: CounterMetricFamily | GaugeMetricFamily, values: Iterable[tuple[str, float]]
) -> Metric:
    for label, value in values:
        family.add_metric((label,), value)
    return family
