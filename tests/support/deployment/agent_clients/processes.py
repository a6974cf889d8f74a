"""The replicas of an application as processes on this machine."""

import itertools
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.deployment.agent_clients.rollout import PROGRAM, REPLICAS
from tests.support.examples import run_example
from tests.support.waiting import HANG_S, block_until


class Processes:
    """A ``rollout.Application`` that connects to ``url``.

    Attributes:
        environment: The variables of the replicas that start next.
    """

    def __init__(self, directory: Path, url: str, token: str, admin: dict[str, str]) -> None:
        """``admin`` has the operator's ``KVNODE_*`` variables, with paths relative to ``directory``."""
        self._directory = directory
        self._url = url
        self._admin = admin | {"KVNODE_HTTP_ADDR": url}
        self._numbers = itertools.count(1)
        self._running: list[subprocess.Popen[bytes]] = []
        ca_file = directory / admin["KVNODE_CACERT"]
        self.environment = {"TOKEN": token, "SSL_CERT_FILE": str(ca_file)}

    def roll_out(self, *kinds: str) -> dict[str, str]:
        numbers = itertools.islice(self._numbers, REPLICAS)
        replicas = {f"app{number}": f"127.0.1.{number}" for number in numbers}
        for name, address in replicas.items():
            self._start(name, address, kinds)
            if len(self._running) > REPLICAS:
                self._running[0].terminate()
                assert self._running[0].wait(HANG_S) == 0
                del self._running[0]
        return replicas

    def log(self, name: str) -> str:
        return (self._directory / name / "log").read_text()

    def read(self, path: str) -> Any:
        header = f"X-Consul-Token: {self.environment['TOKEN']}"
        curl = f"curl --noproxy '*' --fail --cacert $KVNODE_CACERT -H '{header}'"
        return json.loads(self._run(f"{curl} '{self._url}{path}'"))

    def status(self) -> str:
        return self._run("kvnode status")

    def close(self) -> None:
        for process in self._running:
            process.kill()
            process.wait()

    def _start(self, name: str, address: str, kinds: tuple[str, ...]) -> None:
        home = self._directory / name
        home.mkdir()
        command = [sys.executable, str(PROGRAM), self._url, name, address, *kinds]
        with (home / "log").open("wb") as log:
            self._running.append(
                subprocess.Popen(command, cwd=home, env=self.environment, stdout=log, stderr=log)
            )
        block_until((home / "ready").exists, lambda: self.log(name))

    def _run(self, command: str) -> str:
        done = run_example(command, self._admin, self._directory)
        assert done.code == 0, done
        return done.stdout
