"""Run the commands of the post-and-get examples on nodes started with their manifests' arguments."""

import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.support.chaos.machines import ROOT
from tests.support.dns_server import DnsServer
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Node
from tests.support.waiting import block_until

EXAMPLES = ROOT / "k8s" / "examples"
GIVEN = ("--node-name", "--data-dir", "--client", "--http-port", "--kubernetes-statefulset")
"""Flags that ``Node`` sets itself, or that need an API server."""
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed"),
]


def curl(node: Node, *words: str) -> list[str]:
    done = subprocess.run(
        ["curl", "--silent", "--show-error", "--max-time", "20", *words, f"{node.url}/"],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    return done.stdout.splitlines()


def ready(*nodes: Node) -> None:
    def is_ready(node: Node) -> bool:
        command = ["curl", "--silent", "--fail", f"{node.url}/health/ready"]
        return subprocess.run(command, capture_output=True).returncode == 0

    for node in nodes:
        block_until(partial(is_ready, node), node.tail)


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[list[Node]]:
    """Provide three stopped pods from the manifest, all listed in DNS."""
    documents = yaml.safe_load_all((EXAMPLES / "post-and-get" / "kubia.yaml").read_text())
    (container,) = next(
        document["spec"]["template"]["spec"]["containers"]
        for document in documents
        if document["kind"] == "StatefulSet"
    )
    http, peer = free_ports(2)
    with DnsServer() as dns:
        dns.pods("kubia", 3, ports={"raft": peer})
        created = []
        for number in range(3):
            name = f"kubia-{number}"
            flags = [
                word.replace("$(POD_NAME)", name).replace("$(POD_NAMESPACE)", "default")
                for word in container["args"][1:]
                if word.partition("=")[0] not in GIVEN
            ]
            flags += [f"--dns-servers={dns.address}", *LONG_TIMEOUTS]
            created.append(
                Node(name, tmp_path / name, http, peer, flags, host=f"127.0.0.{number + 1}")
            )
        try:
            yield created
        finally:
            for node in created:
                node.kill()


def test_example_commands_give_the_documented_output(pods: list[Node]) -> None:
    first, second, third = pods
    for node in pods:
        node.start()
    ready(*pods)
    assert curl(first) == ["You've hit kubia-0", "Data stored on this pod: No data posted yet"]
    assert curl(first, "-X", "POST", "-d", "Hey there!") == ["Data stored on pod kubia-0"]
    assert curl(first) == ["You've hit kubia-0", "Data stored on this pod: Hey there!"]
    # Restart the pods with the post-and-get-peers flag, as a rollout would.
    patch = yaml.safe_load((EXAMPLES / "post-and-get-peers" / "kustomization.yaml").read_text())
    (added,) = yaml.safe_load(patch["patches"][0]["patch"])
    for node in pods:
        node.flags.append(added["value"])
    for node in (third, second, first):
        assert node.stop() == 0
        node.start()
        ready(node)
    assert curl(second, "-X", "POST", "-d", "The sun is shining") == ["Data stored on pod kubia-1"]
    assert curl(third, "-X", "POST", "-d", "The weather is sweet") == ["Data stored on pod kubia-2"]
    service = "kubia.default.svc.cluster.local"
    expected = [
        "You've hit kubia-2",
        "Data stored on each cluster node:",
        *(f"- kubia-{number}.{service}: The weather is sweet" for number in range(3)),
    ]
    # Followers apply the write slightly later.
    block_until(lambda: curl(third) == expected, lambda: f"{expected}, not {curl(third)}")
