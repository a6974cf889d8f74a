"""The image's health check. ``tests/suites/deployment/test_containers.py`` runs it in a container."""

from pathlib import Path

import pytest

from kvnode.cli.container_probe import probe, settings_of
from kvnode.server.config import load


@pytest.mark.parametrize("command", [b"kvnode\0status\0", b"vault\0agent\0"])
def test_other_process_is_not_taken_for_the_node(tmp_path: Path, command: bytes) -> None:
    (tmp_path / "cmdline").write_bytes(command)
    assert settings_of(tmp_path) is None


def test_probe_reports_an_error_response_and_a_closed_port(shared_node: str, refusing: str) -> None:
    def problem(address: str, name: str) -> str:
        return probe(load(["--dev", f"--http-port={address.rpartition(':')[2]}"], {}).config, name)

    assert problem(shared_node, "live") == ""
    assert problem(shared_node, "unknown")
    assert "refused" in problem(refusing, "live")
    assert problem(":0", "live") == "", "an unknown port cannot be probed"
