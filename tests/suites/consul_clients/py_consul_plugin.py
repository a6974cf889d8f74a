"""Fixtures that replace the container-based ones in py-consul's test suite.

``test_py_consul`` loads this plugin into a separate pytest process. There, ``tests`` is py-consul's
package, so the plugin imports ``tests/support`` as ``support``. Nodes are started the way Consul client
suites start them: ``agent -dev -config-file FILE``.
"""

import collections
import json
import os
import uuid
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import requests
from support.launcher import Launched, launch
from support.ports import free_ports
from support.waiting import HANG_S, block_until

Instance = collections.namedtuple("Instance", ["container", "port", "version"])


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Exclude tests by their exact names, because ``-k`` and ``--deselect`` also match longer ones."""
    racy = os.environ["RACY_TESTS"].split()
    items[:] = [item for item in items if f"{item.path.name}::{item.originalname}" not in racy]


@pytest.fixture(scope="session", autouse=True)
def no_token() -> None:
    os.environ.pop("CONSUL_HTTP_TOKEN", None)


class Server:
    """One or more nodes, reused by the next test if the previous test's data can be removed.

    With several nodes, the tests connect to a follower.
    """

    def __init__(self, directory: Path, nodes: int, token: str = "") -> None:
        """If ``token`` is given, ACLs are enabled and it is the management token."""
        self._token = token
        self._directory = directory
        self._nodes = nodes
        self._processes: list[Launched] = []
        self._starts = 0
        self.port = 0
        self.version = ""

    def start(self) -> None:
        """Start new nodes, unless the running ones can be cleaned up."""
        alive = self._processes and all(process.poll() is None for process in self._processes)
        if alive and self._clean():
            return
        self.stop()
        self._starts += 1
        ports = free_ports(2 * self._nodes)
        https, peers = ports[: self._nodes], ports[self._nodes :]
        joins = [f"127.0.0.1:{port}" for port in peers]
        for number, (http, peer) in enumerate(zip(https, peers, strict=True)):
            self._start(number, http, peer, joins)
        (leader,) = {block_until(partial(_leader, port), "a leader") for port in https}
        self.port = next((h for h, p in zip(https, joins, strict=True) if p != leader), https[0])
        found: dict[str, Any] = requests.get(
            f"http://127.0.0.1:{self.port}/v1/agent/self",
            headers={"X-Consul-Token": self._token},
            timeout=HANG_S,
        ).json()
        self.version = str(found["Config"]["Version"])

    def _start(self, number: int, http: int, peer: int, joins: list[str]) -> None:
        config: dict[str, Any] = {
            "ports": {"http": http, "server": peer, "https": -1, "dns": -1},
            "bind_addr": "127.0.0.1",
            "performance": {"raft_multiplier": 1},
            "enable_script_checks": True,
        }
        if self._token:
            tokens = {"initial_management": self._token}
            config["acl"] = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        words = ["-dev"]
        if self._nodes > 1:
            words = ["-data-dir", str(self._directory / f"data-{self._starts}-{number}")]
            config |= {
                "node_name": f"kvnode-{number}", "server": True, "bootstrap_expect": self._nodes,
                "retry_join": joins,
            }  # fmt: skip
        file = self._directory / f"config-{self._starts}-{number}.json"
        file.write_text(json.dumps(config))
        command = ["agent", *words, *os.environ["NODE_FLAGS"].split(), "-config-file", str(file)]
        with (self._directory / f"log-{self._starts}-{number}").open("wb") as log:
            self._processes.append(launch(command, log.fileno(), os.environ))

    def stop(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
        self._processes = []

    def _clean(self) -> bool:
        """Remove the previous test's data, and return whether that succeeded completely."""
        base = f"http://127.0.0.1:{self.port}/v1"
        try:
            requests.delete(f"{base}/kv/?recurse", timeout=HANG_S)
            for session in requests.get(f"{base}/session/list", timeout=HANG_S).json():
                requests.put(f"{base}/session/destroy/{session['ID']}", timeout=HANG_S)
            requests.put(f"{base}/agent/maintenance?enable=false", timeout=HANG_S)
            for kind in ("service", "check"):
                for name in requests.get(f"{base}/agent/{kind}s", timeout=HANG_S).json():
                    requests.put(f"{base}/agent/{kind}/deregister/{quote(name)}", timeout=HANG_S)
            left = requests.get(f"{base}/catalog/nodes", timeout=HANG_S).json()
            checks = requests.get(f"{base}/agent/checks", timeout=HANG_S).json()
        except requests.RequestException, ValueError:
            return False
        return len(left) == self._nodes and not checks


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = Server(tmp_path_factory.mktemp("node"), int(os.environ.get("NODE_COUNT", "1")))
    yield server
    server.stop()


@pytest.fixture
def consul_instance(server: Server) -> Instance:
    """A running cluster that has elected a leader."""
    server.start()
    return Instance(None, server.port, server.version)


def _leader(port: int) -> str:
    try:
        with closing(
            requests.get(f"http://127.0.0.1:{port}/v1/status/leader", timeout=HANG_S)
        ) as response:
            return str(response.json()) if response.status_code == 200 else ""
    except requests.RequestException, ValueError:
        return ""


@pytest.fixture
def acl_consul_instance(tmp_path: Path) -> Iterator[tuple[Instance, str]]:
    """A new node with ACLs. It is not shared, because the tests count tokens."""
    token = uuid.uuid4().hex
    server = Server(tmp_path, 1, token)
    server.start()
    yield Instance(None, server.port, server.version), token
    server.stop()


@pytest.fixture
def consul_port(consul_instance: Instance) -> tuple[int, str]:
    return consul_instance.port, consul_instance.version
