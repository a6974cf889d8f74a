"""Three nodes with default-deny ACLs, and the programs that use them."""

import json
import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import dns.message
import dns.query

from tests.suites.ecosystem.load_balancer import LoadBalancer
from tests.support.ports import free_ports
from tests.support.processes import Node, cluster_nodes
from tests.support.waiting import block_until

PROGRAMS: Final = os.environ.get("KVNODE_TEST_ECOSYSTEM", "")
"""The directory of the programs, which scripts/test_ecosystem.sh sets."""
PAGE: Final = Path(__file__).parents[3] / "docs/operations/integrations.md"
_TIMEOUT_S: Final = 90.0


def request(method: str, url: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
    """Send a request, and return the response as JSON, or else as text.

    Raises:
        OSError: The request failed, or the status is not 2xx.
    """
    data = None if body is None else (body if isinstance(body, str) else json.dumps(body)).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(
            urllib.request.Request(url, data, headers or {}, method=method), None, 60
        ) as response:
            text = response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{method} {url}: {error.code} {error.read()[:500]!r}") from None
    try:
        return json.loads(text)
    except ValueError:
        return text


class Testbed:
    """A cluster and the programs of one test.

    The test connects to ``node``, which is a follower. So do the programs, unless there is a load balancer.
    """

    __test__ = False

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.management = str(uuid.uuid4())
        self._dns_secret = str(uuid.uuid4())
        self._token = ""
        self._variables: dict[str, str] = {}
        self._balancer: LoadBalancer | None = None
        self._processes: list[subprocess.Popen[bytes]] = []
        self._dns_ports = {f"kvnode-{number}": port for number, port in enumerate(free_ports(3))}
        flags = [
            "--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={self.management}",
            f"--acl-dns-token={self._dns_secret}",
        ]  # fmt: skip
        self.nodes = cluster_nodes(directory, flags=flags)
        for node in self.nodes:
            node.flags.append(f"--dns-port={self._dns_ports[node.name]}")
        self.node = self.nodes[0]

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
        for node in self.nodes:
            node.kill()
        if self._balancer is not None:
            self._balancer.close()

    # -- the cluster ----------------------------------------------------------------------------------

    def start_cluster(self) -> None:
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            self.until(lambda node=node: request("GET", f"{node.url}/health/ready") is not None)
        leader = self.until(self._leader)
        self.node = next(node for node in self.nodes if node is not leader)
        token = {
            "SecretID": self._dns_secret,
            "TemplatedPolicies": [{"TemplateName": "builtin/dns"}],
        }
        self.until(lambda: self.api("PUT", "/v1/acl/token", token))

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request with the management token."""
        return request(method, self.node.url + path, body, {"X-Consul-Token": self.management})

    def _leader(self) -> Node | None:
        address = self.api("GET", "/v1/status/leader")
        running = (node for node in self.nodes if node.is_running)
        return next((node for node in running if address.endswith(f":{node.peer_port}")), None)

    def _other_leader(self) -> Node | None:
        """Return the leader, unless it is ``node``."""
        leader = self._leader()
        if leader is not self.node:
            return leader
        self.api("POST", "/v1/operator/raft/transfer-leader")  # after an unplanned election
        return None

    def use_load_balancer(self) -> None:
        """Connect the programs to the leader, through a load balancer that falls back to ``node``."""
        leader = self.until(self._other_leader)
        self._balancer = LoadBalancer([leader.http_port, self.node.http_port])

    def kill_leader(self) -> None:
        """Kill the leader with SIGKILL, and wait for the next one."""
        leader = self.until(self._other_leader)
        if self._balancer is not None and leader.http_port not in self._balancer.used:
            # After an unplanned election, the programs' node is not the leader. It must still fail.
            leader = next(n for n in self.nodes if n.http_port == self._balancer.ports[0])
        leader.kill()
        self.until(self._leader)

    def restart_node(self) -> None:
        """Kill ``node`` with SIGKILL, and start it again."""
        self.node.kill()
        self.node.start()
        self.until(lambda: request("GET", f"{self.node.url}/health/ready") is not None)

    def register(self, name: str, port: int, *tags: str) -> None:
        """Register a healthy instance with the ID ``name-port`` and a TCP check."""
        check = {"TCP": f"127.0.0.1:{port}", "Interval": "1s", "Status": "passing"}
        service = {"Name": name, "ID": f"{name}-{port}", "Port": port, "Tags": tags, "Check": check}
        self.api("PUT", "/v1/agent/service/register", service)

    @property
    def dns_port(self) -> int:
        return self._dns_ports[self.node.name]

    def srv_ports(self, name: str) -> set[int]:
        """Return the ports in the SRV records of a name."""
        query = dns.message.make_query(name, "SRV")
        response = dns.query.udp(query, "127.0.0.1", 30, self.dns_port)
        return {record.port for records in response.answer for record in records}

    def denied(self) -> set[str]:
        """Return the permissions that requests have lacked so far."""
        return {event["lacks"] for node in self.nodes for event in node.events("access_refused")}

    # -- the programs ---------------------------------------------------------------------------------

    def recipe(self, name: str) -> str:
        """Return the block that follows a file name in the manual, with this cluster's address."""
        block = re.search(rf"`{re.escape(name)}`:\n\n```\w+\n(.*?)```", PAGE.read_text(), re.DOTALL)
        assert block, f"{PAGE.name} has no block for {name}"
        port = self._balancer.server_address[1] if self._balancer else self.node.http_port
        return block[1].replace("127.0.0.1:8500", f"127.0.0.1:{port}")

    def authorize(self, program: str) -> None:
        """Create the token for all programs of this test, with the policy in the manual."""
        policy = {"Name": program, "Rules": self.recipe(f"{program}-policy.hcl")}
        self.api("PUT", "/v1/acl/policy", policy)
        self._token = self.api("PUT", "/v1/acl/token", {"Policies": [{"Name": program}]})[
            "SecretID"
        ]

    def use_management_token(self) -> None:
        """Give the programs the management token, and the address of ``node``."""
        self._token = self.management
        self._variables = {"CONSUL_HTTP_ADDR": self.node.url}

    def write(self, name: str, text: str) -> str:
        """Write a file into the programs' working directory, and return its path."""
        (self.directory / name).write_text(text)
        return str(self.directory / name)

    def start(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a program. It is killed at the end of the test."""
        with (self.directory / f"{program}.log").open("ab") as log:
            process = subprocess.Popen(
                [f"{PROGRAMS}/{program}", *arguments], stdout=log, stderr=log, **self._options()
            )
        self._processes.append(process)
        return process

    def run(self, program: str, *arguments: str, code: int = 0) -> str:
        """Run a program, check its exit code, and return its output."""
        done = subprocess.run(
            [f"{PROGRAMS}/{program}", *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, check=False, timeout=_TIMEOUT_S, **self._options(),
        )  # fmt: skip
        assert done.returncode == code, done.stdout[-3000:]
        return done.stdout

    def _options(self) -> dict[str, Any]:
        environment = {
            "PATH": f"{os.defpath}:{Path(sys.executable).parent}",
            "HOME": str(self.directory),
            "CONSUL_HTTP_TOKEN": self._token,
            "CHECKPOINT_DISABLE": "1",  # update checks and usage reports
            **self._variables,
        }
        return {"env": environment, "cwd": self.directory, "stdin": subprocess.DEVNULL}

    def until[T](self, poll: Callable[[], T | None]) -> T:
        """Return the first true result of ``poll``. A failed request counts as a false result."""

        def attempt() -> T | None:
            with suppress(OSError):
                return poll()
            return None

        def describe() -> str:
            logs = [
                f"--- {log.name}\n{log.read_text()[-3000:]}" for log in self.directory.glob("*.log")
            ]
            return "\n".join([f"{poll}; denied: {self.denied()}", *logs])

        return block_until(attempt, describe, _TIMEOUT_S)
