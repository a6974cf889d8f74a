"""The files that hold a node's registrations; see ``kvnode.server.agent.tasks.saved_registrations``.

Clients wait for each change, so it is appended to a second file instead of rewriting all registrations. The
checksum of an appended command continues the previous one, starting with that of the main file. Reading
therefore stops at a torn command, and ignores commands that belong to an earlier main file.
"""

import struct
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from kvnode.errors import CorruptLog, DiskFull
from kvnode.server.replication.disk.atomic_file import write_atomically
from kvnode.server.replication.disk.files import OsFileSystem

FILE: Final = "registrations"
APPENDED_FILE: Final = "registrations-appended"
_HEADER: Final = struct.Struct(">II")
"""The length and the checksum of an appended command."""


class Saved(NamedTuple):
    """The content of the files."""

    node_id: str
    create_index: int
    """The index of this node's catalog entry. Another one shows that it was deregistered in between."""
    commands: list[bytes]
    """Encoded ``Register`` and ``Deregister`` commands, in order."""


class RegistrationFile:
    """Reads and writes the files. The methods block, and must not run concurrently."""

    def __init__(self, directory: str) -> None:
        self.path = Path(directory, FILE)
        self._appended_path = Path(directory, APPENDED_FILE)
        self._files = OsFileSystem()
        self._written: Saved | None = None
        """None if the files may be torn, so that the next write must replace them."""
        self._checksum = 0
        self._appended_bytes = 0

    def read(self) -> Saved:
        """Return the content. Raises ``OSError`` or ``CorruptLog`` if the main file cannot be read."""
        content = self.path.read_bytes()
        checksum = zlib.crc32(content[4:])
        if content[:4] != checksum.to_bytes(4):
            raise CorruptLog("the checksum does not match")
        saved = Saved(*msgpack.unpackb(content[4:]))
        if self._appended_path.exists():
            saved.commands.extend(_intact_commands(self._appended_path.read_bytes(), checksum))
        else:
            self._written = saved
            self._checksum = checksum
        return saved

    def replace(self, saved: Saved) -> None:
        """Store everything in the main file."""
        if saved == self._written and not self._appended_bytes:
            return
        if not saved.commands and not self.path.exists():
            return
        self._written = None
        content = msgpack.packb(saved)
        self._checksum = zlib.crc32(content)
        directory = str(self.path.parent)
        write_atomically(self._files, directory, FILE, self._checksum.to_bytes(4) + content)
        self._files.unlink(str(self._appended_path))
        self._appended_bytes = 0
        self._written = saved

    def extend(self, saved: Saved) -> None:
        """Append the new commands if ``saved`` continues the stored content, and otherwise replace it."""
        count = 0 if self._written is None else len(self._written.commands)
        if saved._replace(commands=saved.commands[:count]) != self._written:
            self.replace(saved)
        elif saved.commands[count:]:
            self._written = None
            self._append(saved.commands[count:])
            self._written = saved

    def restore(self) -> None:
        """Store the last content again if one of its files was deleted."""
        saved, checksum = self._written, self._checksum
        paths = [self.path, self._appended_path] if self._appended_bytes else [self.path]
        if saved is not None and not all(self._files.exists(str(path)) for path in paths):
            self._written = None
            try:
                self.replace(saved)
            except DiskFull:  # the files are unchanged
                self._written, self._checksum = saved, checksum
                raise

    def _append(self, commands: list[bytes]) -> None:
        data = bytearray()
        for command in commands:
            self._checksum = zlib.crc32(command, self._checksum)
            data += _HEADER.pack(len(command), self._checksum) + command
        if self._appended_bytes:
            with closing(self._files.open(str(self._appended_path))) as file:
                file.pwrite(bytes(data), self._appended_bytes)
                file.sync()
        else:
            write_atomically(self._files, str(self.path.parent), APPENDED_FILE, bytes(data))
        self._appended_bytes += len(data)


def _intact_commands(data: bytes, checksum: int) -> Iterator[bytes]:
    end = 0
    while (start := end + _HEADER.size) < len(data):
        length, expected = _HEADER.unpack_from(data, end)
        end = start + length
        checksum = zlib.crc32(data[start:end], checksum)
        if checksum != expected:
            return
        yield data[start:end]
