"""Microbenchmarks of the steps of a write inside one node, without a network or peers.

    python benchmarks/micro.py [--data-dir DIR] [--keys 1000,1000000]

Each line is the median of a few repetitions, in microseconds per operation. The steps are appending to
the Raft log with a sync, applying commands on both storage engines, and encoding and decoding commands
and messages. The results show whether the CPU or the disk limits a cluster's throughput.

With ``--keys``, the script instead measures single-key reads and writes in stores of the given sizes.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from statistics import median, quantiles
from typing import Any

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loads import value
from kvnode.server.core.raft.messages import AppendEntries
from kvnode.server.core.raft.types import Entry, EntryKind, Index, LogId, Membership, NodeId, Term
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.raft_log import SegmentedLog
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.server.replication.ports import LogBase
from kvnode.server.replication.replica import codec
from kvnode.server.replication.transport.codec import decode_message, encode_message
from kvnode.server.replication.transport.framing import pack_frame, unpack_frame
from tests.support.store.memory import MemoryEngine

REPETITIONS = 5
BATCHES = (1, 32, 256)
"""Entries per group commit, typical of a single client, a busy node and an overloaded node."""

Line = tuple[str, float]
"""A label and a result in microseconds per operation."""


def commands(count: int) -> list[KvSet]:
    """Return writes of 100-byte values to distinct keys."""
    return [KvSet(key_name(number), value(number, 0)) for number in range(count)]


def key_name(number: int) -> bytes:
    return b"bench/%08d" % number


def entries(count: int, first: int = 1) -> list[Entry]:
    """Return consecutive entries of term 1 that hold `commands`."""
    return [
        Entry(Index(first + number), Term(1), EntryKind.COMMAND, codec.encode(command))
        for number, command in enumerate(commands(count))
    ]


def timed(operations: int, action: Callable[[], object]) -> float:
    """Run ``action``, which does ``operations`` operations; return microseconds per operation."""
    started = time.perf_counter()
    action()
    return (time.perf_counter() - started) / operations * 1e6


def measure_log(directory: Path) -> Iterator[Line]:
    """Measure appending to the Raft log and syncing it, for each batch size."""
    base = LogBase(LogId(Index(0), Term(0)), Membership())
    SegmentedLog.create(OsFileSystem(), str(directory), base)
    log, _ = SegmentedLog.open(OsFileSystem(), str(directory))
    with closing(log):
        for size in BATCHES:
            took = []
            for _ in range(REPETITIONS * 10):
                batch = entries(size, first=log.last_index + 1)
                took.append(timed(size, lambda batch=batch: log.append(batch)))  # type: ignore[misc]
            yield f"raft log: append and sync, {size} entries a batch", median(took)


def measure_store(name: str, engine: Engine) -> Iterator[Line]:
    """Measure applying writes for each batch size, and reading the keys back."""
    store = Store(engine)
    todo = commands(256 * 10)
    index = 1
    for size in BATCHES:
        took = []
        for _ in range(REPETITIONS):
            numbered = list(enumerate(todo, index))
            index += len(todo)
            cut = [numbered[at : at + size] for at in range(0, len(numbered), size)]
            took.append(timed(len(todo), lambda cut=cut: [store.apply_batch(b) for b in cut]))  # type: ignore[misc]
        yield f"store on {name}: apply, {size} commands a batch", median(took)
    reads = [timed(len(todo), lambda: [store.get(c.key) for c in todo]) for _ in range(REPETITIONS)]
    yield f"store on {name}: get", median(reads)


def measure_sizes(directory: Path, sizes: Sequence[int]) -> Iterator[Line]:
    """Measure single-key operations for each store size. Reports the lower quartile, as noise only adds
    time.
    """
    for keys in sizes:
        factory = RocksEngineFactory(directory / f"store-{keys}")
        with closing(factory.open_current()) as engine:
            store = Store(engine)
            for first in range(0, keys, 256):
                numbers = range(first, min(keys, first + 256))
                sets = [KvSet(key_name(number), value(number, 0)) for number in numbers]
                store.apply_batch(list(enumerate(sets, first + 1)))
        some = [key_name(n) for n in Random(keys).sample(range(keys), min(keys, 4000))]
        puts = [[(n, KvSet(key, b"%0100d" % n))] for n, key in enumerate(some, keys + 1)]
        with closing(factory.open_current()) as engine:
            store = Store(engine)
            yield f"{keys:,} keys: first get of a key after a start", _one_by_one(store.get, some)
            yield f"{keys:,} keys: next get", _one_by_one(store.get, some)
            yield f"{keys:,} keys: put", _one_by_one(store.apply_batch, puts)


def _one_by_one(action: Callable[[Any], object], arguments: Sequence[object]) -> float:
    """Return the lower quartile of the times of single calls, in microseconds.

    In a real node, other work evicts the CPU caches between two operations. Scanning a buffer simulates
    that.
    """
    elsewhere = bytes(1 << 20)
    took = []
    for argument in arguments:
        elsewhere.count(1)
        took.append(timed(1, partial(action, argument)))
    return quantiles(took)[0]


def measure_codecs() -> Iterator[Line]:
    """Measure encoding and decoding of commands and Raft messages."""
    todo = commands(2000)
    data = [codec.encode(command) for command in todo]
    yield "command: encode", _repeated(len(todo), lambda: [codec.encode(c) for c in todo])
    yield "command: decode", _repeated(len(todo), lambda: [codec.decode(d) for d in data])
    before = LogId(Index(1), Term(1))
    for size in BATCHES:
        message = AppendEntries(
            NodeId("a"), NodeId("b"), Term(1), before, tuple(entries(size, 2)), Index(1)
        )
        frame = pack_frame(encode_message(message))
        body = frame[4:]
        assert decode_message(unpack_frame(body)) == message
        rounds = range(max(1, 2000 // size))
        there = _repeated(
            len(rounds) * size,
            lambda message=message, rounds=rounds: [  # type: ignore[misc]
                pack_frame(encode_message(message)) for _ in rounds
            ],
        )
        back = _repeated(
            len(rounds) * size,
            lambda body=body, rounds=rounds: [decode_message(unpack_frame(body)) for _ in rounds],  # type: ignore[misc]
        )
        yield f"AppendEntries of {size}: encode, per entry", there
        yield f"AppendEntries of {size}: decode, per entry", back


def _repeated(operations: int, action: Callable[[], object]) -> float:
    return median(timed(operations, action) for _ in range(REPETITIONS))


def main() -> int:
    """Run the microbenchmarks and print the results. This takes about five seconds."""
    parser = argparse.ArgumentParser(prog="benchmarks/micro.py")
    default = Path(__file__).resolve().parents[1] / ".cache/bench"
    parser.add_argument(
        "--data-dir", type=Path, default=default, help="directory on the disk under test"
    )
    parser.add_argument("--keys", help="comma-separated store sizes")
    options = parser.parse_args()
    data_dir: Path = options.data_dir
    data_dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="micro-", dir=data_dir) as directory:
        if options.keys:
            for what, microseconds in measure_sizes(
                Path(directory), [int(keys) for keys in options.keys.split(",")]
            ):
                print(f"{what:52} {microseconds:9.2f} us", flush=True)
            return 0
        log_directory = Path(directory) / "log"
        log_directory.mkdir()
        rocks = RocksEngineFactory(Path(directory) / "store").open_current()
        with closing(rocks), closing(MemoryEngine()) as memory:
            for lines in (
                measure_log(log_directory),
                measure_store("RocksDB", rocks),
                measure_store("memory", memory),
                measure_codecs(),
            ):
                for what, microseconds in lines:
                    print(f"{what:52} {microseconds:9.2f} us", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
