"""Applications that use Consul's clients through the Service, and a record of their instances and locks."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.suites.deployment.live.cluster import CONTROL, SCRIPT, SET, Namespace
from tests.support.consul import TOOLS
from tests.support.waiting import block_until

PROGRAMS = Path(__file__).with_name("applications")
CLIENTS = {
    "py-consul": (sys.executable, PROGRAMS / "with_py_consul.py"),
    "npm": ("node", PROGRAMS / "with_npm_consul.cjs"),
    "curl": ("bash", PROGRAMS / "with_curl.sh"),
}
CHANGE_S = 100
"""The time limit for a change of health. It exceeds two TTLs, but not the absence of the Pending pod."""


class Applications(ExitStack):
    """Runs the programs in ``applications/``. Each exits when its stdin closes.

    An application registers four instances of the service ``app`` once: a steady and a flaky one with a TTL
    check, and the same with an HTTP check. The flaky ones fail while the file ``failing`` exists. It also
    holds a lock, and replaces its session only if that has ended. It deregisters before it exits.
    """

    def __init__(self, namespace: Namespace, token: str) -> None:
        super().__init__()
        self._directory = namespace.directory
        self._address = namespace.get(f"service {SET}")["spec"]["clusterIP"]
        self._environment = os.environ | {
            "TOKEN": token,
            "PYTHONPATH": str(TOOLS / "py_consul-1.8.0"),
            "NODE_PATH": str(TOOLS / "node_consul-2.0.1"),
        }
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._record = self._directory / "observed"
        with self._record.open("wb") as output:
            observer = (sys.executable, PROGRAMS / "observer.py", self._address, CONTROL)
            self._spawn(*observer, stdout=output)
        self._targets = block_until(lambda: self._lines()[:1], "the observer")[0]

    def _spawn(self, *command: str | Path, stdout: Any = None) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [SCRIPT, "run", *command],
            cwd=self._directory, env=self._environment, stdin=subprocess.PIPE, stdout=stdout,
        )  # fmt: skip
        return self.enter_context(process)

    def _lines(self) -> list[str]:
        return self._record.read_text().split("\n")[:-1]

    def states(self) -> list[Any]:
        """Return each observed state: the ``passing`` instances, and the session of each of the ``locks``."""
        return [json.loads(line) for line in self._lines()[1:]]

    def start(self, generation: str) -> None:
        """Start one application for each client."""
        for client, command in CLIENTS.items():
            name = f"{generation}-{client}"
            self._running[name] = self._spawn(*command, name, self._address, self._targets)

    def stop(self) -> None:
        """Let the applications deregister and exit."""
        while self._running:
            name, process = self._running.popitem()
            process.communicate()
            assert process.returncode == 0, name

    def instances(self, *health: str) -> list[str]:
        """Return the IDs of the running applications' ``steady`` or ``flaky`` instances."""
        endings = [f"{each}-{kind}" for each in health for kind in ("ttl", "http")]
        return sorted(f"{name}-{ending}" for name in self._running for ending in endings)

    def await_locks(self) -> int:
        """Wait until each application holds its lock, and return the position of that state."""
        return self._await(lambda state: len(state["locks"]) == len(self._running), "the locks")

    def set_failing(self, is_failing: bool) -> int:
        """Wait until exactly the healthy instances pass, each once, and return the position of that state."""
        flag = self._directory / "failing"
        flag.touch() if is_failing else flag.unlink(missing_ok=True)
        healthy = self.instances("steady") if is_failing else self.instances("steady", "flaky")
        return self._await(lambda state: state["passing"] == healthy, f"only {healthy} to pass")

    def _await(self, condition: Any, what: str) -> int:
        def count() -> int:
            states = self.states()
            return len(states) if states and condition(states[-1]) else 0

        return block_until(count, lambda: f"{what}: {self.states()[-1:]}", timeout_s=CHANGE_S) - 1
