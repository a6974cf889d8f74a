"""Applies the Raft logs in a file with the kvnode on ``PYTHONPATH``, and prints each outcome.

``make_logs`` runs this script with the previous release, and ``test_same_state`` expects the same outcomes
from the current version. Changing the format of an outcome would invalidate the frozen ones.
"""

import gc
import hashlib
import lzma
import sys
from collections.abc import Iterable
from pathlib import Path

import msgpack

from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.codec import decode, encode_result, stamp_of
from tests.support.store.memory import MemoryEngine

FOLDER = Path(__file__).with_name("logs")


def outcome(log: list[bytes | None], batches: Iterable[int]) -> str:
    """Apply a log. Return digests of the state, the results and the rows, and the history floor."""
    engine = MemoryEngine()
    store = Store(engine)
    results = hashlib.sha256()
    at = 0
    for size in batches:
        batch = list(enumerate(log[at : at + size], at + 1))
        commands = [(index, decode(data) if data else None) for index, data in batch]
        stamps = {index: stamp for index, data in batch if data and (stamp := stamp_of(data))}
        for result in store.apply_batch(commands, stamps):
            results.update(msgpack.packb(encode_result(result)))
        at += size
        if at >= len(log):
            break
    rows = hashlib.sha256()
    for row in engine.scan(b"", b"\xff"):
        rows.update(repr(row).encode())
    return (
        f"{store.digest} {results.hexdigest()[:16]} {rows.hexdigest()[:16]} {store.history_floor()}"
    )


def outcomes(file: Path) -> list[str]:
    """Return a line for each log in a file of ``logs/``."""
    logs = msgpack.unpackb(lzma.decompress(file.read_bytes()))
    return [f"{name}: {outcome(log, sizes)}" for name, sizes, log in logs]


if __name__ == "__main__":
    gc.disable()  # collections would only scan the growing store again and again
    print(*outcomes(Path(sys.argv[1])), sep="\n")
