"""Stands in for ``systemctl`` on a test host, where systemd cannot run because it has no cgroup.

It honors ``ExecStart``, ``Environment`` and ``Type=notify`` in a unit and its drop-ins. The namespace maps
only root, so a unit with a ``User`` keeps that ID, but has only the capabilities that such a user would have.
"""

import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

UNITS: Final = Path("/etc/systemd/system")
POLL_S: Final = 0.05
"""Portable builds of Python lack ``os.pidfd_open``, which would make polling unnecessary."""


def without_privileges(settings: dict[str, str]) -> list[str]:
    """Return the command prefix that applies the unit's capabilities."""

    def only(name: str) -> str:
        added = [f"+{each.removeprefix('CAP_').lower()}" for each in settings.get(name, "").split()]
        return ",".join(["-all", *added])

    ambient = only("AmbientCapabilities")
    return [
        "setpriv", "--securebits=+noroot,+noroot_locked", f"--bounding-set={only('CapabilityBoundingSet')}",
        f"--inh-caps={ambient}", f"--ambient-caps={ambient}",
    ]  # fmt: skip


def start(unit: str) -> None:
    settings: dict[str, str] = {}
    environment = {"PATH": os.environ["PATH"], "HOME": "/var/lib"}
    for file in [UNITS / f"{unit}.service", *sorted(UNITS.glob(f"{unit}.service.d/*.conf"))]:
        for line in file.read_text().splitlines():
            name, _, settings[name] = line.partition("=")
            if name == "Environment":
                environment.update(each.split("=", 1) for each in settings[name].split())
    command = shlex.split(settings["ExecStart"].removeprefix("/opt/kvnode/bin/"))
    if "User" in settings:
        command = [*without_privileges(settings), *command]
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices,
        Path(f"/run/{unit}.log").open("ab") as log,
    ):
        notices.bind(f"\0{unit}")
        environment["NOTIFY_SOCKET"] = f"@{unit}"
        process = subprocess.Popen(
            command, env=environment, stdout=log, stderr=log, start_new_session=True
        )
        Path(f"/run/{unit}.pid").write_text(str(process.pid))
        if settings.get("Type") == "notify":
            while not select.select([notices], [], [], POLL_S)[0]:
                if process.poll() is not None:
                    sys.exit(Path(log.name).read_text())


def stop(unit: str) -> None:
    pid = int(Path(f"/run/{unit}.pid").read_text())
    os.kill(pid, signal.SIGTERM)
    while Path(f"/proc/{pid}").exists():
        time.sleep(POLL_S)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["start", unit] | ["enable", "--now", unit]:
            start(unit)
        case ["stop", unit] | ["disable", "--now", unit]:
            stop(unit)
        case ["restart", unit]:
            stop(unit)
            start(unit)
        case arguments:
            assert arguments == ["daemon-reload"], arguments
