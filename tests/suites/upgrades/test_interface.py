"""An application written against any earlier version of kvnode works with the current one."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.suites.upgrades.interface import declared, kept, seen
from tests.support import released

PARTS = ("http", "commands", "settings", "python", "chart")


def broken(part: str, now: list[str]) -> list[str]:
    """List breaking changes: lines that no longer hold, and new required parameters."""
    before, after = set(kept(part)), set(now)
    gone = [f"gone: {line}" for line in kept(part) if line not in after]
    demanded = [
        f"demanded: {line}"
        for line in now
        if line not in before
        and " takes " in line
        and line.partition(" takes ")[0] in before
        and line.replace(" takes ", " without ", 1) not in after
    ]
    return gone + demanded


def check(found: dict[str, list[str]]) -> None:
    """Check that nothing breaks the recorded interface and that all additions are recorded."""
    for part, lines in found.items():
        trouble = broken(part, lines)
        assert not trouble, (
            f"programs written against an earlier kvnode break ({part}):\n" + "\n".join(trouble)
        )
    new = [
        f"{part}: {line}"
        for part, lines in found.items()
        for line in sorted(set(lines) - set(kept(part)))
    ]
    assert not new, "run `make docs` to record these additions:\n" + "\n".join(new[:50])


@pytest.mark.slow
def test_declared_interface_is_backward_compatible() -> None:
    """Covers routes, commands, settings, Python names and chart values."""
    found = declared()
    assert set(found) == set(PARTS)
    check(found)


@pytest.mark.slow
def test_importing_the_client_also_imports_results_and_errors() -> None:
    program = "import kvnode.client; kvnode.client.results.KVPair, kvnode.errors.KvnodeError"
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.integration
async def test_observed_interface_is_backward_compatible() -> None:
    """Covers response fields, metrics and exit codes."""
    check(await seen())


@pytest.mark.integration
@pytest.mark.parametrize(
    "version",
    [
        released.FIRST,
        *(pytest.param(each, marks=pytest.mark.soak) for each in released.versions()[1:]),
    ],
)
@pytest.mark.parametrize("older", ["nodes", "commands"])
async def test_cli_and_nodes_of_different_versions_work_together(version: str, older: str) -> None:
    """The CLI does not have to be upgraded at the same time as the cluster."""
    nodes, commands = (version, "") if older == "nodes" else ("", version)
    assert not broken("exits", (await seen(nodes, commands))["exits"])


@pytest.mark.integration
@pytest.mark.parametrize("version", released.versions())
def test_recorded_interface_includes_every_release(version: str) -> None:
    for part, lines in declared(version).items():
        missing = set(lines) - set(kept(part))
        assert not missing, (part, sorted(missing)[:20])


@pytest.mark.parametrize(
    ("now", "trouble"),
    [
        ([], ["gone: f", "gone: f takes a=", "gone: f without a="]),
        (["f", "f takes a="], ["gone: f without a="]),
        (["f", "f takes a=", "f takes b=", "f without a="], ["demanded: f takes b="]),
        (["f", "f takes a=", "f takes b=", "f without a=", "f without b="], []),
        (["f", "f takes a=", "f without a=", "g", "g takes a="], []),
    ],
)
def test_removals_and_new_required_parameters_are_breaking(
    now: list[str], trouble: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "tests.suites.upgrades.test_interface.kept", lambda _: ["f", "f takes a=", "f without a="]
    )
    assert broken("python", now) == trouble
