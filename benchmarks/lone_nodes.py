"""Single servers with ACLs, and the CPU time that a client's run costs together with its server."""

import os
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

from benchmarks.processes import HarnessError, Process, free_ports
from benchmarks.systems import ROOT, START_TIMEOUT_S, Cluster, Consul, Kvnode, call, executable
from kvnode.common.process.launcher import without_settings

KVNODE = (sys.executable, "-m", "kvnode")
PLAIN = (sys.executable, str(ROOT / "benchmarks/plain_programs.py"))
_TRANSACTION_OPERATIONS = 64
_CLIENT_TIMEOUT_S = 600.0


class LoneNode(Cluster):
    """One server that denies requests without its management token."""

    nodes = 1

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, acls=True)

    def send(self, method: str, path: str, document: object = None) -> Any:
        return self.request(0, method, path, document)

    def transact(self, operations: Iterable[object]) -> None:
        remaining = iter(operations)
        while batch := list(islice(remaining, _TRANSACTION_OPERATIONS)):
            self.send("PUT", "/v1/txn", batch)

    def run(self, *argv: str) -> str:
        """Run a client of this server in its directory, and return the client's output."""
        variables = {"KVNODE_HTTP_ADDR": self.url(0), "CONSUL_HTTP_TOKEN": self.management_token}
        variables["CONSUL_HTTP_ADDR"] = self.url(0)
        done = subprocess.run(
            argv, cwd=self.directory, env=without_settings(os.environ) | variables, check=False,
            capture_output=True, text=True, timeout=_CLIENT_TIMEOUT_S,
        )  # fmt: skip
        if done.returncode:
            raise HarnessError(f"{' '.join(argv)} failed: {done.stderr[-500:]}")
        return done.stdout

    def cost_ms(self, *argv: str, check: Callable[[str], bool] = lambda _output: True) -> float:
        """Return the CPU time of a client and this server. ``check`` must accept the client's output."""
        before_s = clients_cpu_s() + sum(self.cpu_s())
        output = self.run(*argv)
        spent_s = clients_cpu_s() + sum(self.cpu_s()) - before_s
        if not check(output):
            raise HarnessError(f"{' '.join(argv)} had a wrong result: {output[:200]}")
        return spent_s * 1e3


class LoneKvnode(LoneNode, Kvnode):
    pass


class LoneConsul(LoneNode, Consul):
    def _argv(self, node: int) -> Sequence[str]:
        """Shorten the wait for the first election, which is not measured."""
        return [*super()._argv(node), "-hcl=performance { raft_multiplier = 1 }"]


def clients_cpu_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def first_write_ms(program: Sequence[str], directory: Path) -> float:
    """Return the time from starting ``agent -dev`` to its first acknowledged write."""
    http, server, gossip = free_ports(3)
    ports = (
        f"http = {http}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1"
    )
    argv = [*program, "agent", "-dev", f"-hcl=ports {{ {ports} }} disable_update_check = true"]
    started = time.monotonic()
    process = Process("dev", argv, log=directory / "dev.log", env=without_settings(os.environ))
    try:
        while time.monotonic() < started + START_TIMEOUT_S:
            process.check_alive()
            try:
                call("PUT", f"http://127.0.0.1:{http}/v1/kv/first", b"write")
            except OSError:
                time.sleep(0.01)
            else:
                return (time.monotonic() - started) * 1e3
        raise HarnessError(f"{argv[0]} accepted no write")
    finally:
        process.stop()


def consul_command() -> tuple[str]:
    return (executable("consul"),)
