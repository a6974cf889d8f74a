"""Generates clients with the manual's commands, and uses them against a real node with ACLs."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from scripts.fetch_clients import GENERATOR_PACKAGES
from tests.support.procedures import Page
from tests.support.processes import Node, running_cluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not GENERATOR_PACKAGES.exists(), reason="run `make tools`"),
]
HERE = Path(__file__).parent
COMMANDS, EXAMPLE = Page("docs/reference/api/generated-clients.md").rest()
URL = "http://localhost:8500"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running_cluster(tmp_path, 1, acls=True) as cluster:
        await cluster.ready()
        yield cluster.nodes[0]


def run(directory: Path, *command: str | Path, **variables: str) -> str:
    """Run a command that can import the generators and their clients, and return all its output."""
    environment = (
        os.environ
        | variables
        | {
            "PATH": f"{GENERATOR_PACKAGES}/bin:{os.environ['PATH']}",
            "PYTHONPATH": f"{GENERATOR_PACKAGES}:{HERE}:{directory}:{directory}/generated",
            "JAVA_OPTS": "-XX:TieredStopAtLevel=1",  # saves CPU time in a short run
        }
    )
    environment.pop("SSL_CERT_FILE", None)  # the tests set it to an empty file, which httpx rejects
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return done.stdout + done.stderr


def generate(generator: str, node: Node, directory: Path) -> str:
    download, *commands = map(shlex.split, COMMANDS.edited(URL, node.url).text.splitlines())
    (arguments,) = (command[1:] for command in commands if command[0] == generator)
    run(directory, *download)
    return run(directory, sys.executable, GENERATOR_PACKAGES / "bin" / generator, *arguments)


@pytest.mark.gate
@pytest.mark.skipif(not shutil.which("java"), reason="needs Java")
def test_client_of_openapi_generator_works(node: Node, tmp_path: Path) -> None:
    generate("openapi-generator-cli", node, tmp_path)
    run(tmp_path, sys.executable, HERE / "with_openapi_generator.py", node.url, node.token)
    example = EXAMPLE.edited(URL, node.url).text
    assert run(tmp_path, sys.executable, "-c", example, KVNODE_HTTP_TOKEN=node.token) == "blue\n"


def test_client_of_openapi_python_client_works(node: Node, tmp_path: Path) -> None:
    # It only warns about the operations and models that it leaves out.
    assert generate("openapi-python-client", node, tmp_path).splitlines()[1:] == []
    run(tmp_path, sys.executable, HERE / "with_openapi_python_client.py", node.url, node.token)
