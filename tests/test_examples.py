"""The programs in examples/, as real processes."""

import os
import queue
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvnode.client import SyncKvnodeClient
from tests.support.ports import free_ports
from tests.support.server import address, shared_server
from tests.support.waiting import block_until

__all__ = ["address", "shared_server"]
pytestmark = pytest.mark.integration
EXAMPLES = Path(__file__).parents[1] / "examples"


class Programs:
    """Three processes of an example that forms a cluster."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.running: dict[str, tuple[subprocess.Popen[str], threading.Thread]] = {}
        self.lines: queue.Queue[str] = queue.Queue()
        self.numbers: list[int] = []
        """The numbers that the programs have printed, each after its write was acknowledged."""

    def start(self, example: str) -> None:
        for own in self.addresses:
            others = [each for each in self.addresses if each != own]
            process = subprocess.Popen(
                [sys.executable, EXAMPLES / example, own, *others],
                cwd=self.directory, stdout=subprocess.PIPE, text=True,
            )  # fmt: skip
            reader = threading.Thread(target=self._read, args=(process,))
            reader.start()
            self.running[own] = process, reader

    def _read(self, process: subprocess.Popen[str]) -> None:
        with process:
            for line in process.stdout:
                if line.startswith("127."):
                    self.numbers.append(int(line.split()[-1]))
                    self.lines.put(line)

    def leader(self) -> str:
        """Wait for a running program to print a number, and return its address."""
        while (own := self.lines.get(timeout=120).split()[0]) not in self.running:
            pass
        return own

    def kill(self, *addresses: str) -> None:
        for own in addresses:
            process, reader = self.running.pop(own)
            process.kill()
            reader.join()
        self.lines = queue.Queue()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    programs = Programs(tmp_path)
    yield programs
    programs.kill(*programs.running)


def test_scheduler_continues_after_its_leader_is_killed(programs: Programs) -> None:
    programs.start("scheduler.py")
    programs.kill(programs.leader())
    programs.leader()
    assert len(set(programs.numbers)) == len(programs.numbers) > 1


@pytest.mark.gate
def test_raftos_program_keeps_its_data_when_the_leader_and_then_all_are_killed(
    programs: Programs,
) -> None:
    programs.start("raftos_counter.py")
    programs.kill(programs.leader())
    programs.leader()
    programs.kill(*programs.running)
    highest = max(programs.numbers)
    assert highest > 1
    programs.start("raftos_counter.py")  # fails if an orphaned node still holds a directory
    programs.leader()
    assert programs.numbers[-1] > highest


def test_web_service_registers_and_reloads_its_configuration(address: str) -> None:
    (port,) = free_ports(1)

    def greeting() -> bytes:
        assert process.poll() is None
        try:
            with urlopen(f"http://127.0.0.1:{port}") as response:
                return response.read()
        except OSError:
            return b""

    command = [sys.executable, EXAMPLES / "web_service.py", str(port)]
    with (
        SyncKvnodeClient(address) as kv,
        subprocess.Popen(command, env=os.environ | {"KVNODE_HTTP_ADDR": address}) as process,
    ):
        try:
            block_until(lambda: greeting() == b'"hello"')
            assert [each.port for each in kv.instances("greeter")] == [port]
            kv.put("greeter/greeting", "hi")
            block_until(lambda: greeting() == b'"hi"')
        finally:
            process.terminate()
        process.wait()
        assert kv.instances("greeter", passing=False) == ()
