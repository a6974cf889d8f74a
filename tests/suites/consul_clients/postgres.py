"""Runs Patroni and PostgreSQL on loopback as an unprivileged user."""

import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import yaml

from tests.support.waiting import HANG_S

API_HOST = "127.0.0.2"
"""Patroni registers a check of its API, and one of 127.0.0.1 would stay with the node that received it."""
TTL_S = 20
"""The smallest TTL that Patroni allows. The session TTL is half of it."""


def find_programs() -> Path:
    """Return PostgreSQL's bin directory, or skip the test if a dependency is missing."""
    pytest.importorskip("patroni", reason="needs the package patroni[consul]")
    pytest.importorskip("psycopg", reason="needs the package psycopg")
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    on_path = shutil.which("postgres")
    if on_path is not None:
        found.append(Path(on_path).resolve())  # follow a symlink to the other binaries
    complete = [one.parent for one in found if (one.parent / "pg_controldata").exists()]
    if not complete:
        pytest.skip("needs a PostgreSQL server (package postgresql)")
    if os.getuid() == 0:
        if shutil.which("setpriv") is None:
            pytest.skip("needs setpriv to become another user (package util-linux)")
        try:
            pwd.getpwnam("postgres")
        except KeyError:
            pytest.skip("PostgreSQL refuses to run as root, and there is no user postgres")
    return complete[-1]


def own(directory: Path) -> None:
    """Make the user who runs the server the owner of a directory."""
    if os.getuid() == 0:
        entry = pwd.getpwnam("postgres")
        os.chown(directory, entry.pw_uid, entry.pw_gid)


def as_user(command: list[str]) -> list[str]:
    """If running as root, wrap a command to run as postgres, with read access to the interpreter."""
    if os.getuid() != 0:
        return command
    return [
        "setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups",
        "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search", *command,
    ]  # fmt: skip


class Server:
    """A Patroni process and the PostgreSQL server that it manages."""

    def __init__(
        self, name: str, directory: Path, programs: Path, consul_url: str, ports: tuple[int, int]
    ) -> None:
        """Write the configuration. ``ports`` holds the PostgreSQL port and Patroni's API port."""
        self.name = name
        self.port, self.api_port = ports
        self.directory = directory
        self._session: aiohttp.ClientSession | None = None
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir()
        own(directory)
        self._file = directory / "patroni.yml"
        self._file.write_text(yaml.safe_dump(self._settings(programs, consul_url)))
        self._file.chmod(0o644)

    def _settings(self, programs: Path, consul_url: str) -> dict[str, Any]:
        address = f"127.0.0.1:{self.port}"
        api = f"{API_HOST}:{self.api_port}"
        return {
            "scope": "pair",
            "name": self.name,
            "consul": {"url": consul_url, "register_service": True},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL_S,
                    "loop_wait": 2,
                    "retry_timeout": 5,
                    "synchronous_mode": True,
                    "postgresql": {
                        "use_pg_rewind": True,
                        "parameters": {"wal_keep_size": "64MB", "fsync": "off"},
                    },
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": str(programs),
                "data_dir": str(self.directory / "data"),
                "pgpass": str(self.directory / "pgpass"),
                "parameters": {
                    "unix_socket_directories": str(self.directory),
                    "shared_buffers": "16MB",
                    "max_connections": "20",
                },
                "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 trust",
                           "host replication all 127.0.0.1/32 trust"],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                    "rewind": {"username": "rewinder"},
                },
                "remove_data_directory_on_diverged_timelines": True,
            },
        }  # fmt: skip

    def start(self) -> None:
        """Start Patroni; it starts PostgreSQL."""
        command = as_user([sys.executable, "-m", "patroni", str(self._file)])
        with (self.directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                cwd=self.directory, start_new_session=True,
                env={**os.environ, "LC_ALL": "C.UTF-8", "HOME": str(self.directory)},
            )  # fmt: skip

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL with SIGKILL."""
        for process in (self._patroni_pid(), self._postgres_pid()):
            if process is not None:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
        if self._process is not None:
            self._process.wait(HANG_S)

    def _patroni_pid(self) -> int | None:
        return (
            None if self._process is None or self._process.poll() is not None else self._process.pid
        )

    def _postgres_pid(self) -> int | None:
        with suppress(OSError, ValueError, IndexError):
            return int((self.directory / "data" / "postmaster.pid").read_text().split()[0])
        return None

    def is_gone(self) -> bool:
        """Return whether the port is closed. The children of a killed postmaster exit on their own."""
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) != 0

    async def role(self, session: aiohttp.ClientSession) -> str:
        """Return ``primary``, ``<role>/<state>``, or the name of the connection error."""
        try:
            async with session.get(f"http://{API_HOST}:{self.api_port}/patroni") as response:
                facts = await response.json()
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            return type(error).__name__
        if facts.get("state") != "running":
            return f"{facts.get('role')}/{facts.get('state')}"
        role = str(facts.get("role"))
        return (
            "primary"
            if role in ("primary", "master")
            else f"{role}/{facts.get('replication_state', '')}"
        )

    async def cluster(self, session: aiohttp.ClientSession) -> dict[str, Any]:
        """Return Patroni's view of the cluster."""
        async with session.get(f"http://{API_HOST}:{self.api_port}/cluster") as response:
            return dict(await response.json())

    def query(self, statement: str, arguments: tuple[object, ...] = ()) -> list[tuple[Any, ...]]:
        """Run one SQL statement and return its rows."""
        import psycopg

        where = f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres connect_timeout=3"
        with psycopg.connect(where, autocommit=True) as connection:
            cursor = connection.execute(statement, arguments)  # type: ignore[arg-type]
            return cursor.fetchall() if cursor.description else []

    def tail(self, lines: int = 25) -> str:
        """Return the end of the log."""
        text = (self.directory / "log").read_text(errors="replace").splitlines()
        return f"--- {self.name}\n" + "\n".join(text[-lines:])
