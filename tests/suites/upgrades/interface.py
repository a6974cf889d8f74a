"""Records kvnode's public interface as lists of lines in ``interface/``.

``test_interface.py`` fails if a line no longer holds or has not been recorded. ``make docs`` runs
``python -m tests.suites.upgrades.interface``, which only adds lines, so an accidental removal keeps failing.
After a deliberate one, run it with ``--accept-removals``, and put the upgrade step into the changelog.

The declared interface is read from the source (``declared``). JSON response fields, metrics with their
labels, and exit codes are observed on real nodes that run on a volume of a released version.
"""

import argparse
import asyncio
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from tests.support import released
from tests.support.ports import free_ports
from tests.support.processes import Cluster, running
from tests.support.released_volumes import Record, nodes_on, unpack

FOLDER: Final = Path(__file__).parent / "interface"
VOLUME: Final = "0.1.0-three"

GETS: Final = (
    "/v1/agent/self",
    "/v1/agent/members",
    "/v1/agent/version",
    "/v1/agent/metrics",
    "/v1/agent/health/service/id/web-1",
    "/v1/agent/health/service/name/web",
    "/v1/operator/raft/configuration",
    "/v1/operator/autopilot/health",
    "/v1/operator/autopilot/state",
    "/v1/operator/usage",
    "/v1/status/leader",
    "/v1/status/peers",
    "/v1/catalog/datacenters",
    "/v1/catalog/node-services/db-1",
    "/v1/health/node/db-1",
    "/v1/health/checks/web",
    "/v1/coordinate/datacenters",
    "/v1/coordinate/nodes",
    "/pods?format=json",
)
"""Requests to send in addition to those recorded with the volume."""

COMMANDS: Final = (
    "version",
    "agent --help",
    "agent --http-port=many",
    "agent --no-such-flag",
    "kv get app/greeting",
    "kv get no/such/key",
    "kv get",
    "kv put cli/a 1",
    "kv put --cas 1 cli/a 2",
    "kv put --add 1 cli/a",
    "kv put --add 1 app/greeting",
    "kv list app/",
    "kv list no/such/",
    "kv history app/greeting",
    "kv history no/such/key",
    "kv cp cli/a cli/b",
    "kv cp cli/a cli/b",
    "kv mv no/such/key cli/c",
    "kv export app/",
    "kv delete --cas 1 cli/a",
    "kv delete cli/a",
    "kv delete no/such/key",
    "kv no-such-command",
    "members",
    "members --no-such-option",
    "operator raft list-peers",
    "operator autopilot get-config",
    "operator autopilot health",
    "snapshot save kept.snap",
    "snapshot inspect kept.snap",
    "snapshot inspect no-such-file",
    "snapshot restore no-such-file",
    "lock cli/lock true",
    "lock cli/lock false",
    "exec app/ true",
    "tls ca create",
    "tls no-such-command",
)
"""Commands whose exit codes are recorded. They run in this order against one cluster."""

_RUN_EACH: Final = """
import gc, json, os, signal, sys
import kvnode.cli.app
from kvnode.cli.main import main
gc.freeze()
for line in json.loads(sys.argv[1]):
    sys.stdout.flush()
    child = os.fork()
    if not child:
        signal.alarm(60)
        null = os.open(os.devnull, os.O_RDWR)
        for number in range(3):
            os.dup2(null, number)
        main(line.split())
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), line)
"""


def declared() -> dict[str, list[str]]:
    """Return the declared interface of the current version."""
    command = [sys.executable, Path(__file__).with_name("declared.py"), released.ROOT]
    response = subprocess.run(command, env=_environment(""), capture_output=True, check=False)
    assert response.returncode == 0, response.stderr.decode()
    return dict(json.loads(response.stdout))


def _environment(version: str) -> dict[str, str]:
    tree = released.tree(version) if version else released.ROOT
    return released.ambient() | {"PYTHONPATH": str(tree)}


async def seen(version: str = "", commands: str | None = None) -> dict[str, list[str]]:
    """Return the response fields, metrics and exit codes observed on a running cluster.

    The nodes run ``version``, by default the current one. ``commands`` selects a different version for
    the CLI.
    """
    volume = f"{version}-three" if version else VOLUME
    record = Record.load(volume)
    responses: set[str] = set()
    metrics: set[str] = set()
    with tempfile.TemporaryDirectory() as folder:
        unpack(volume, Path(folder))
        # The fields of DebugConfig must not depend on whether the default DNS port is free. One node
        # gets this port, and the others show the fields of a condition.
        dns = {"KVNODE_DNS_PORT": str(free_ports(1)[0])}
        environment = released.environment(version) if version else dns
        async with running(nodes_on(Path(folder), record, environment)) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            chosen = version if commands is None else commands
            exits = await asyncio.to_thread(_exits, leader.url, Path(folder), chosen)
            targets = [each.target for each in record.exchanges if each.method == "GET"]
            for target in (*targets, *GETS):
                responses.update(await _response_fields(cluster, target))
            metrics.update(await _metrics(cluster))
    return {"answers": sorted(responses), "metrics": sorted(metrics), "exits": exits}


def _exits(url: str, folder: Path, version: str) -> list[str]:
    environment = _environment(version) | {"KVNODE_HTTP_ADDR": url}
    command = [sys.executable, "-c", _RUN_EACH, json.dumps(COMMANDS)]
    response = subprocess.run(
        command, env=environment, cwd=folder, capture_output=True, check=False
    )
    assert response.returncode == 0, response.stderr.decode()
    return sorted(set(response.stdout.decode().splitlines()))


async def _response_fields(cluster: Cluster, target: str) -> set[str]:
    """Return the JSON response fields seen on any node, such as ``GET /v1/event/list [].ID str``."""
    found = set()
    for node in cluster.nodes:
        async with cluster.session.get(node.url + target) as response:
            if response.content_type == "application/json":
                name = re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}", "ID", target)
                found |= {f"GET {name} {member}" for member in _members(await response.json())}
    return found


def _members(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield f".{name}"
            yield from (f".{name}{member}" for member in _members(inner))
    elif isinstance(value, list):
        for inner in value:
            yield from (f"[]{member}" for member in _members(inner))
    elif value is not None:
        yield f" {'number' if type(value) in (int, float) else type(value).__name__}"


async def _metrics(cluster: Cluster) -> set[str]:
    """Return the names, types and labels of all metrics."""
    found = set()
    for node in cluster.nodes:
        async with cluster.session.get(f"{node.url}/metrics") as response:
            for line in (await response.text()).splitlines():
                if line.startswith("# TYPE"):
                    found.add(line.removeprefix("# TYPE "))
                elif not line.startswith("#"):
                    name = re.split("[{ ]", line)[0]
                    found.add(name)
                    found |= {f"{name} has {label}" for label in re.findall(r'[{,](\w+)="', line)}
    return found


def kept(part: str) -> list[str]:
    """Return the recorded lines of one part of the interface."""
    path = FOLDER / f"{part}.txt"
    return path.read_text().splitlines() if path.exists() else []


def record_lines(found: Mapping[str, list[str]], *, accept_removals: bool) -> None:
    """Add new lines to the recorded lists. Lines that no longer hold stay, unless removals are accepted."""
    for part, lines in found.items():
        before = set(kept(part))
        after = set(lines) if accept_removals else before | set(lines)
        (FOLDER / f"{part}.txt").write_text("".join(f"{line}\n" for line in sorted(after)))
        print(f"{part}: {len(after - before)} lines added")
        for line in sorted(before - after):
            print(f"{part}: removed: {line}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Record the public interface.")
    parser.add_argument(
        "--accept-removals", action="store_true", help="drop lines that no longer hold"
    )
    accepted = parser.parse_args().accept_removals
    record_lines(declared() | asyncio.run(seen()), accept_removals=accepted)
