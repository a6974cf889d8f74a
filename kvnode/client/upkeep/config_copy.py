"""The last known good copy of a live configuration, on disk."""

import hashlib
import json
import os
import stat
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from yarl import URL

from kvnode.client.concurrency.runtime import LOG
from kvnode.client.routes import display_url

State = tuple[dict[str, str], dict[str, int]]
"""The values of a configuration, and their flags."""


class ConfigCopy:
    """One file for each set of addresses and prefix. Its methods block, and log their failures."""

    def __init__(
        self, directory: str | os.PathLike[str], prefix: str, *, group_access: bool = False
    ) -> None:
        self._directory, self._prefix = Path(directory).expanduser().absolute(), prefix
        self._group_access = group_access
        self._has_failed = False

    def load(self, bases: Sequence[URL]) -> State | None:
        """Return the stored state, or None if there is none that only trusted users could have written."""
        path, identity = self._locate(bases)
        try:
            document = json.loads(self._read_trusted(path))
            state = dict(document["values"]), dict(document["flags"])
            return state if document["identity"] == identity else None
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError) as error:
            LOG.warning("kvnode: ignoring the configuration's copy %s: %s", path, error)
            return None

    def store(self, bases: Sequence[URL], state: State | None) -> None:
        """Replace the file atomically, readable only by this user. None removes it."""
        path, identity = self._locate(bases)
        try:
            if state is None:
                path.unlink(missing_ok=True)
            else:
                document = {"identity": identity, "values": state[0], "flags": state[1]}
                self._write(path, json.dumps(document).encode())
            self._has_failed = False
        except OSError as error:
            if not self._has_failed:
                LOG.warning("kvnode: cannot update the configuration's copy %s: %s", path, error)
            self._has_failed = True

    def _write(self, path: Path, content: bytes) -> None:
        with suppress(OSError):
            if self._read_trusted(path) == content:  # typically another worker has written it
                return
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(".tmp", path.name, self._directory)
        try:
            with open(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, path)
        finally:
            Path(temporary).unlink(missing_ok=True)

    def _locate(self, bases: Sequence[URL]) -> tuple[Path, list[str]]:
        # A change of ``display_url`` would rename the files, and so lose the existing copies.
        identity = [self._prefix, *sorted(set(map(display_url, bases)))]
        digest = hashlib.sha256(json.dumps(identity).encode()).hexdigest()
        return self._directory / f"kvnode-config-{digest[:32]}.json", identity

    def _read_trusted(self, path: Path) -> bytes:
        with path.open("rb") as file:
            if os.name == "posix":
                self._check_writers(os.fstat(file.fileno()))
            return file.read()

    def _check_writers(self, status: os.stat_result) -> None:
        """Raise ``PermissionError`` if an untrusted user could have chosen the application's values."""
        if status.st_uid != os.geteuid() or status.st_mode & stat.S_IWOTH:
            raise PermissionError("another user can write it")
        if not status.st_mode & stat.S_IWGRP:
            return
        if status.st_gid not in (os.getegid(), *os.getgroups()):
            raise PermissionError("a group that this process does not belong to can write it")
        if not self._group_access:
            raise PermissionError(
                "its group can write it; pass cache_group_access=True if that is intended, as with "
                "Kubernetes' fsGroup"
            )
