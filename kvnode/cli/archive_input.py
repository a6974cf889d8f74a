"""Opens the snapshot archive that an argument names: a file, standard input, or an object in S3."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Final

from kvnode.cli.archive_folder import is_source_name
from kvnode.cli.inputs import open_seekable
from kvnode.cli.object_store import SCHEME, Archives
from kvnode.cli.output import fail, print_message

TRANSFER_S: Final = 600.0


def remote_archives(file: str, timeout: float, source: str) -> Archives | None:
    """Return the archives at an S3 address, or None for a local file."""
    is_remote = file.startswith(SCHEME)
    if source and not (is_remote and file.endswith("/")):
        fail("--source requires a folder in S3: s3://bucket/folder/", code=2)
    if source and not is_source_name(source):
        fail("--source must be a letter or digit, then up to 127 of those or . _ -", code=2)
    return Archives(file, timeout, source) if is_remote else None


@contextmanager
def open_archive(file: str, timeout: float = TRANSFER_S, source: str = "") -> Iterator[IO[bytes]]:
    """Open an archive; one in S3 is copied to a temporary file first."""
    remote = remote_archives(file, timeout, source)
    if remote is None:
        with open_seekable(file) as archive:
            yield archive
        return
    with tempfile.TemporaryFile() as copy:
        print_message(f"Read {remote.get(copy)}")
        copy.seek(0)
        yield copy
