"""The commands for one node, and ``kvnode event``."""

from __future__ import annotations

import pytest

from tests.cli.conftest import Run


@pytest.mark.slow
def test_node_commands_report_their_results(admin: Run, node_with_acls: str) -> None:
    assert "\tstate = Leader\n" in admin("info").stdout
    assert admin("reload").stdout == "Configuration reload triggered\n"
    assert admin("event -name deploy v1").stdout.startswith("Event ID: ")
    assert "is alive" in admin("force-leave solo", 1).stderr
    assert "Permission denied" in admin("monitor", 2, token="").stderr
    assert "one node" in admin(f"leave -http-addr {node_with_acls},{node_with_acls}", 2).stderr
