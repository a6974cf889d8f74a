"""Measures the threads, files and CPU time with which one Python process holds many locks.

Usage: python -m benchmarks.python_locks [LOCKS [SECONDS]]
"""

import argparse
import os
import tempfile
import time

from kvnode.client import SyncKvnodeClient
from kvnode.testing import Cluster


def count(kind: str) -> int:
    """Return the number of this process's threads (``task``) or files (``fd``)."""
    return len(os.listdir(f"/proc/self/{kind}"))


def main() -> None:
    """Hold the locks on a temporary node, with the default TTL."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("locks", type=int, nargs="?", default=1000)
    parser.add_argument("seconds", type=float, nargs="?", default=30)
    options = parser.parse_args()
    locks, seconds = options.locks, options.seconds
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(folder, size=1) as cluster,
        SyncKvnodeClient(cluster.addresses) as kv,
    ):
        threads, files = count("task"), count("fd")
        held = [kv.lock(f"lock/{number}") for number in range(locks)]
        for lock in held:
            lock.acquire()
        started = time.process_time()
        time.sleep(seconds)
        share = (time.process_time() - started) / seconds
        print(
            f"{locks} locks: {count('task') - threads} threads, {count('fd') - files} files, "
            f"{share:.1%} of a core, {sum(bool(lock.lost) for lock in held)} lost"
        )


if __name__ == "__main__":
    main()
