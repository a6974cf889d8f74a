"""The clients that run during a migration, and record what they see."""

import json
import os
import signal
import subprocess
import threading
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from tests.suites.migration.api import Api
from tests.support.consul import find_consul
from tests.support.waiting import HANG_S, block_until

_JOB: Final = (
    "trap 'echo stop >> lock.log; exit' TERM; echo start >> lock.log; while sleep 0.2; do :; done"
)
_PACE_S: Final = 0.04


class Applications:
    """Two contenders for a ``consul lock``, two ``consul watch``, and two clients of a CAS counter.

    The latter also send heartbeats for a service. Only their writes may fail, and only with status 503.
    """

    def __init__(self, api: Api, directory: Path) -> None:
        self._api = api
        self._directory = directory
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor()
        self.numbers: list[int] = []
        """The numbers that the counter has issued."""
        self.keys: list[str] = []
        """The keys whose writes were acknowledged."""
        self.blocked = 0

    def __enter__(self) -> Self:
        self._directory.mkdir()
        self._counters = [self._pool.submit(self._count) for _ in range(2)]
        self._processes = [
            self._start("lock", "app/job", _JOB),
            self._start("lock", "app/job", _JOB),
            self._start(
                "watch", "-type=service", "-service=web", "-passingonly=true", "cat >> web.log"
            ),
            self._start("watch", "-type=key", "-key=app/config", "cat >> config.log"),
        ]
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the processes, which leaves their sessions behind."""
        self._stopping.set()
        for process in self._processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(HANG_S)
        self._pool.shutdown()
        for counter in self._counters:
            counter.result()

    def _start(self, *words: str) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": os.defpath,
            "CONSUL_HTTP_ADDR": self._api.url,
            "CONSUL_HTTP_TOKEN": self._api.token,
        }
        return subprocess.Popen(
            [find_consul(), *words], cwd=self._directory, env=environment, process_group=0
        )

    def _count(self) -> None:
        while not self._stopping.wait(_PACE_S):
            self._api("PUT", "agent/check/pass/service:web-0")
            (item,) = self._api("GET", "kv/app/counter")
            number = int(b64decode(item["Value"])) + 1
            if self._write(f"app/counter?cas={item['ModifyIndex']}", number):
                self.numbers.append(number)
                if self._write(key := f"app/orders/{number}", number):
                    self.keys.append(key)

    def _write(self, target: str, number: int) -> bool:
        status, body = self._api.send("PUT", f"kv/{target}", number)
        assert status in (200, 503), body
        self.blocked += status == 503
        return body is True

    def _lines(self, name: str) -> list[str]:
        file = self._directory / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def verify(self, instances: int) -> None:
        """Wait until every client makes progress, and check everything that they have seen so far."""
        goal = len(self.numbers) + 20
        block_until(lambda: len(self.numbers) >= goal, "the counter advances")
        self._api("PUT", "kv/app/config", goal)
        (config,) = self._api("GET", "kv/app/config")
        block_until(lambda: config["Value"] in "".join(self._lines("config.log")[-1:]), "the watch")
        assert block_until(lambda: self._lines("lock.log"), "a lock holder") == ["start"]
        seen = block_until(lambda: self._lines("web.log"), "the service watch")
        assert {len(json.loads(line)) for line in seen} == {instances}, seen
        assert [process.poll() for process in self._processes] == [None] * 4

    def await_instances_on(self, node: str) -> None:
        block_until(lambda: json.loads(self._lines("web.log")[-1])[0]["Node"]["Node"] == node)
