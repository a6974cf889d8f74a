"""Access to the files of an open or killed RocksDB engine, which deletes obsolete files in the background."""

import contextlib
import shutil
import struct
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from unittest import mock

from kvnode.server.replication.disk.rocks import file_check, options


def newest_file(directory: Path, pattern: str) -> Path:
    """Return the matching file with the highest number. Its predecessors may await deletion."""
    return max(directory.glob(pattern))


def copy_open(source: Path, target: Path) -> Path:
    """Copy an open engine's files as they were at one instant, as a killed process would leave them."""

    def versions() -> dict[Path, tuple[int, int]]:
        return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in source.rglob("*")}

    for _ in range(1000):
        with contextlib.suppress(FileNotFoundError, shutil.Error):
            before = versions()
            shutil.copytree(source, target)
            if versions() == before:
                return target
        shutil.rmtree(target, ignore_errors=True)
    raise AssertionError(f"the files in {source} kept changing")


def files_containing(directory: Path, patterns: Sequence[bytes]) -> list[str]:
    """Return the names of the files under a directory that contain any of the patterns.

    If a file disappears, the search starts again, because a compaction may have moved its content into a
    file that was not listed.
    """
    assert directory.is_dir(), f"{directory} is not a directory"
    for _ in range(1000):
        with contextlib.suppress(FileNotFoundError):
            paths = [path for path in directory.rglob("*") if not path.is_dir()]
            return [path.name for path in paths if _contains(path, patterns)]
    raise AssertionError(f"the files in {directory} kept changing")


def _contains(path: Path, patterns: Sequence[bytes]) -> bool:
    content = path.read_bytes()
    return any(pattern in content for pattern in patterns)


def record(content: bytes, kind: int = 1, checksum: int | None = None) -> bytes:
    """Return a record of a manifest or a write-ahead log."""
    if checksum is None:
        checksum = file_check._masked(file_check._crc32c(bytes([kind]) + content))
    return struct.pack("<IHB", checksum, len(content), kind) + content


def appending_manifests() -> AbstractContextManager[object]:
    """Let new engines append to their manifest, as those on the volumes of releases up to 0.9.0 did."""
    return mock.patch.object(options, "MANIFEST_BYTES_MAX", 1 << 20)
