"""Real nodes for the CLI tests, as separate processes on free ports."""

import functools
import itertools
import shlex
import urllib.request
from collections.abc import Callable, Iterator

import pytest
import typer.testing
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.client.wording import command_line_advice
from tests.cli.shared_nodes import MANAGEMENT, NODE_META, PEER_SECRET, Run
from tests.support.agents import start
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

__all__ = ["start"]


# Typer's runner rebuilds all commands for each call, which takes longer than most commands do.
typer.testing._get_command = functools.cache(typer.testing._get_command)


@pytest.fixture(scope="session")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of one running node."""
    node = Agent(
        "-dev", "--http-port=0", "--peer-port=0", "--node-name=solo", "--session-ttl-min-s=1",
        cwd=tmp_path_factory.mktemp("solo"),
    )  # fmt: skip
    with node:
        yield node.ready()


@pytest.fixture
def cluster_of_one(shared_node: str) -> str:
    """The address of the shared node, after deleting all its keys and its record of applies."""
    everything = urllib.request.Request(f"{shared_node}/v1/kv/?recurse", method="DELETE")
    urllib.request.urlopen(everything, timeout=HANG_S).close()
    applies = urllib.request.Request(f"{shared_node}/applied/", b"{}", method="PUT")
    urllib.request.urlopen(applies, timeout=HANG_S).close()
    return shared_node


@pytest.fixture
def run(cluster_of_one: str) -> Run:
    """Run a command against the shared node."""

    def run(*words: str, stdin: bytes | str = b"") -> Result:
        env = {"KVNODE_HTTP_ADDR": cluster_of_one}
        with command_line_advice():  # as in ``main``
            return CliRunner().invoke(app, words, input=stdin, env=env)

    return run


@pytest.fixture
def counted_bench(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ``kvnode bench`` count readings of its clock as milliseconds, so that its work is fixed."""
    monkeypatch.setattr("kvnode.cli.bench.load.monotonic", itertools.count(1, 0.001).__next__)
    monkeypatch.setattr("kvnode.cli.bench.terminal.progress._INTERVAL_S", 0.002)


@pytest.fixture(scope="session")
def node_with_acls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of one running node whose ACLs deny by default. It logs every request."""
    node = Agent(
        "--dev", "--http-port=0", "--peer-port=0", "--node-name=solo", "--acl-enabled",
        "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}", "--acl-audit=writes",
        f"--peer-secret={PEER_SECRET}", f"--node-meta=note:{NODE_META}", "--access-log=all",
        cwd=tmp_path_factory.mktemp("acls"),
    )  # fmt: skip
    with node:
        yield node.ready()


@pytest.fixture
def admin(node_with_acls: str) -> Callable[..., Result]:
    """Run a command line against the node with ACLs, check its exit code, and return its result."""

    def admin(line: str, code: int = 0, *, token: str = MANAGEMENT, stdin: str = "") -> Result:
        env = {"CONSUL_HTTP_ADDR": node_with_acls, "CONSUL_HTTP_TOKEN": token}
        done = CliRunner().invoke(app, shlex.split(line), input=stdin, env=env)
        assert done.exit_code == code, (line, done.output, done.exception)
        return done

    return admin
