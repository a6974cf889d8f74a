"""The last known good copy of a live configuration, on disk."""

from __future__ import annotations

import hashlib
import json
import os
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from yarl import URL

from kvnode.client.routes import display_url
from kvnode.client.runtime import LOG

State = tuple[dict[str, str], dict[str, int]]
"""The values of a configuration, and their flags."""


class ConfigCopy:
    """One file for each set of addresses and prefix. Its methods block, and log their failures."""

    def __init__(self, directory: str | os.PathLike[str], prefix: str) -> None:
        self._directory, self._prefix = Path(directory).expanduser().absolute(), prefix
        self._has_failed = False

    def load(self, bases: Sequence[URL]) -> State | None:
        """Return the stored state, or None if there is none that only this user could have written."""
        path, identity = self._locate(bases)
        try:
            document = json.loads(_read_private(path))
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
            if _read_private(path) == content:  # typically another worker has written it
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
        identity = [self._prefix, *sorted(set(map(display_url, bases)))]
        digest = hashlib.sha256(json.dumps(identity).encode()).hexdigest()
        return self._directory / f"kvnode-config-{digest[:32]}.json", identity


def _read_private(path: Path) -> bytes:
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        if os.name == "posix" and (status.st_uid != os.geteuid() or status.st_mode & 0o022):
            raise PermissionError("another user can write it")
        return file.read()
