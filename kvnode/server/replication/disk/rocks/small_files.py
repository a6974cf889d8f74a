"""Finds the small files that compactions leave behind.

A compaction cuts its output at the target size. If a growing range of keys shares a full file with keys that
never change, each compaction therefore pushes a few of those into a new file. RocksDB never compacts that
file again, and keeps it open.
"""

from typing import Any

from kvnode.server.replication.disk.rocks.reclaim import LAST_LEVEL, TableFile, live_files


def range_to_merge(database: Any, file_bytes: int) -> tuple[bytes, bytes] | None:
    """Return the key range of the longest run of adjacent files that fit into half a file, or None.

    Rewriting them costs less than the compaction that left one of them.
    """
    runs: list[list[TableFile]] = [[]]
    size = 0
    for file in sorted(file for file in live_files(database) if file.level == LAST_LEVEL):
        size += file.size
        if size > file_bytes // 2:
            runs.append([])
            size = file.size
        runs[-1].append(file)
    longest = max(runs, key=len)
    return (longest[0].first, longest[-1].last) if len(longest) > 1 else None
