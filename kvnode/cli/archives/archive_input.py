"""Opens the snapshot archive that an argument names: a file, standard input, or an object in S3."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Final

from kvnode.cli.archives.age_keys import IDENTITY_VARIABLE, IdentityFiles
from kvnode.cli.archives.archive_folder import is_source_name
from kvnode.cli.archives.object_store import SCHEME, Archives
from kvnode.cli.inputs import open_seekable
from kvnode.cli.output import fail, print_message
from kvnode.cli.progress import progress
from kvnode.errors import BadArchive
from kvnode.server.api.backup import encryption

TRANSFER_S: Final = 600.0


def remote_archives(file: str, timeout: float, source: str) -> Archives | None:
    """Return the archives at an S3 address, or None for a local file."""
    is_remote = file.startswith(SCHEME)
    if source and not (is_remote and file.endswith("/")):
        fail("--source requires a folder in S3: s3://bucket/folder/", code=2)
    if source and not is_source_name(source):
        fail("--source must be a letter or digit, then up to 127 of those or . _ -", code=2)
    return Archives(file, timeout, source) if is_remote else None


def require_temporary_directory(*, code: int = 1) -> None:
    """Exit unless temporary files go where the user expects the plaintext of an encrypted archive.

    Otherwise Python would silently use another directory, which may be unencrypted or hold the backups.
    """
    expected = next(filter(None, map(os.environ.get, ("TMPDIR", "TEMP", "TMP"))), "/tmp")
    with suppress(FileNotFoundError):  # no directory is usable
        if tempfile.gettempdir() == os.path.abspath(expected):
            return
    fail(
        f"cannot create temporary files in {expected}; set TMPDIR to a writable directory that may hold "
        "the unencrypted archive",
        code=code,
    )


@contextmanager
def open_archive(
    file: str, keys: IdentityFiles, timeout: float = TRANSFER_S, source: str = "", *, code: int = 1
) -> Iterator[IO[bytes]]:
    """Open an archive as a seekable file, or exit with ``code`` if it cannot be decrypted.

    An encrypted archive is first decrypted completely, into a temporary file that has no name.
    """
    if file == "-" and "-" in keys.names:
        fail("standard input cannot provide both the archive and --identity", code=2)
    with ExitStack() as stack:
        archive = stack.enter_context(_open_stored(file, timeout, source))
        start = archive.read(encryption.START_BYTES)
        archive.seek(0)
        if not encryption.is_encrypted(start):
            yield archive
            return
        shown = "standard input" if file == "-" else file
        if not keys.names:
            fail(
                f"{shown}: the archive is encrypted; name the file with its private key in "
                f"--identity or {IDENTITY_VARIABLE}",
                code=code,
            )
        require_temporary_directory(code=code)
        with tempfile.TemporaryFile() as plain:
            try:
                identities = keys.identities  # they may be typed on the terminal
                with progress("decrypting"):
                    encryption.decrypt(archive, plain, identities)
            except BadArchive as error:
                fail(f"{shown}: {error}", code=code)
            except OSError as error:
                with suppress(OSError):  # closing repeats the failed write
                    plain.close()
                place = tempfile.gettempdir()
                fail(f"cannot decrypt {shown} into {place}: {error.strerror or error}", code=code)
            stack.close()  # frees the space of a downloaded copy
            plain.seek(0)
            yield plain


@contextmanager
def _open_stored(file: str, timeout: float, source: str) -> Iterator[IO[bytes]]:
    """Open an archive as it is stored; one in S3 is copied to a temporary file first."""
    remote = remote_archives(file, timeout, source)
    if remote is None:
        with open_seekable(file) as archive:
            yield archive
        return
    with tempfile.TemporaryFile() as copy:
        print_message(f"Read {remote.get(copy)}")
        copy.seek(0)
        yield copy
