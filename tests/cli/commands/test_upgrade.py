"""``kvnode operator upgrade`` and the versions that ``kvnode members`` shows."""

import json
from typing import Any

import pytest
from typer.testing import CliRunner

from kvnode import __version__
from kvnode.cli.app import app
from kvnode.cli.commands.upgrade import _summary
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from tests.support.upgrade_reports import CURRENT, PREVIOUS, Routes, fake_nodes, status


def run(address: str, *words: str) -> Any:
    result = CliRunner().invoke(app, [*words, "--http-addr", address])
    assert result.exit_code == 0, result.output
    return result


def test_new_cluster_has_no_pending_upgrade(cluster_of_one: str) -> None:
    found = run(cluster_of_one, "operator", "upgrade", "status")
    assert found.stdout.splitlines()[1].split() == [
        "solo", __version__, str(LEVEL), "alive", "leader",
    ]  # fmt: skip
    assert f"feature level is {LEVEL}; no upgrade is pending" in found.stderr
    found = run(cluster_of_one, "operator", "upgrade", "status", "-o", "json")
    assert json.loads(found.stdout)["level"] == LEVEL
    assert str(LEVEL) in run(cluster_of_one, "operator", "upgrade", "finalize").stderr
    result = run(cluster_of_one, "operator", "upgrade", "finalize", "-o", "json")
    assert json.loads(result.stdout) == {"success": True, "level": LEVEL, "modified": False}


def test_members_show_the_version_of_kvnode(cluster_of_one: str) -> None:
    header, row = run(cluster_of_one, "members").stdout.splitlines()[:2]
    assert header.split()[-1] == "version"
    assert row.split()[-1] == __version__
    (member,) = json.loads(run(cluster_of_one, "members", "-o", "json").stdout)
    assert (member["version"], member["build"]) == (__version__, "1.22.0")


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        ((1, 1, "", None), "no upgrade is pending"),
        ((0, 1, "n2 runs kvnode 0.1.0", None), "waiting for: n2 runs kvnode 0.1.0"),
        ((0, 1, "the rollback window", 75), "in 1 min 15 s. Until then every member can"),
    ],
)
def test_summary_describes_the_upgrade_state(found: tuple[Any, ...], expected: str) -> None:
    names = ("level", "next_level", "waiting_for", "remaining_s")
    assert expected in _summary(
        dict(zip(names, found, strict=True), members=[{"version": "1.0"}] * 2)
    )


def test_summary_names_differing_versions_of_one_level() -> None:
    members = [{"version": "1.1"}, {"version": "1.0"}]
    summary = _summary({"level": 8, "next_level": 8, "members": members})
    assert summary.endswith("; the members run 1.0 and 1.1")


def run_against(routes: Routes, word: str) -> Any:
    with fake_nodes([routes]) as ((host,), port):
        return CliRunner().invoke(app, ["operator", "upgrade", word, f"--http-addr={host}:{port}"])


@pytest.mark.parametrize("word", ["status", "finalize"])
def test_server_without_the_route_is_named(word: str) -> None:
    result = run_against({}, word)
    assert result.exit_code == 1
    assert "requires a kvnode server" in result.stderr


def test_finalize_announces_nothing_that_an_old_member_prevents() -> None:
    refusal = {"/upgrade/finalize": (409, "kvnode-0 runs kvnode 0.10.0")}
    result = run_against(status(LEVEL_FLOOR, PREVIOUS, CURRENT) | refusal, "finalize")
    assert (result.exit_code, result.stderr) == (1, "kvnode: kvnode-0 runs kvnode 0.10.0\n")


def test_finalize_describes_the_level_that_all_members_support() -> None:
    """A new follower waits for this step while the leader still runs the previous release."""
    raised = {"/upgrade/finalize": (200, {"level": LEVEL_FLOOR})}
    result = run_against(status(LEVEL_FLOOR - 1, PREVIOUS, CURRENT) | raised, "finalize")
    assert f"from {LEVEL_FLOOR - 1} to {LEVEL_FLOOR}." in result.stderr
    assert "Step: The history erases values" in result.stderr
