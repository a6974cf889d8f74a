"""The state machine's rows on disk: an ordered map in RocksDB.

``RocksEngine`` keeps the contract of ``kvnode.store.engine``; ``RocksEngineFactory`` knows which engine of a
directory is the current one. The Raft log decides what is durable: a machine that crashes may lose the
last batches here, never one of them alone, and they are applied again from the log (RC-10).

RocksDB does not notice every loss, and these are found here when an engine is opened:

- a manifest without its end leaves a hole in the middle of the data: ``milestones``;
- a record of a type that only recycled files have would be read for ever: ``records``.

``lock`` opens an engine also where the file system has no locks; ``batches`` adds large batches in steps,
and very large ones become a ``table``, after ``sorting``.
``recent`` keeps single keys in memory, as far as ``memory`` finds some to spare.
``gaps`` lets scans jump over deleted rows.
``priority`` lets compaction and long jobs give way to requests.
"""

from kvnode.disk.rocks.engine import RocksEngine
from kvnode.disk.rocks.generations import RocksEngineFactory

__all__ = ["RocksEngine", "RocksEngineFactory"]
