"""Applies the Raft logs in a file with the kvnode on ``PYTHONPATH``, and prints each outcome.

``test_same_state`` runs this script in one process per version. Entries are encoded as in a real log,
so class names may differ between versions.
"""

from __future__ import annotations

import gc
import hashlib
import lzma
import sys
from collections.abc import Iterable
from pathlib import Path

import msgpack

from kvnode.replica import codec
from kvnode.replica.codec import decode, encode_result
from kvnode.store.store import Store

try:
    from kvnode.store.memory import MemoryEngine
except ImportError:
    from tests.store.memory import MemoryEngine  # its location in the current version

FOLDER = Path(__file__).with_name("logs")


def outcome(log: list[bytes | None], batches: Iterable[int]) -> str:
    """Apply a log. Return digests of the state, the results and the rows, and the history floor."""
    engine = MemoryEngine()
    store = Store(engine)
    results = hashlib.sha256()
    at = 0
    for size in batches:
        batch = list(enumerate(log[at : at + size], at + 1))
        arguments: list[object] = [[(i, decode(data) if data else None) for i, data in batch]]
        if hasattr(codec, "stamp_of"):  # since 0.3.0
            arguments.append(
                {i: stamp for i, data in batch if data and (stamp := codec.stamp_of(data))}
            )
        for result in store.apply_batch(*arguments):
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
