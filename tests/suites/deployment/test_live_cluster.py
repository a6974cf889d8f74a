"""The setup of ``make test-kubernetes``, as far as it can be tested without a cluster."""

from __future__ import annotations

import json
from pathlib import Path
from unittest import mock

import pytest

from tests.suites.deployment.live import cluster, production
from tests.support import released
from tests.support.deployment import charts


def test_running_cluster_gets_the_current_image_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = tmp_path / "calls"
    archive = tmp_path / "images.tar"
    script = tmp_path / "kubernetes.sh"
    script.write_text(f"#!/bin/sh\necho $1 >>'{calls}'\n")
    script.chmod(0o755)
    containers = mock.Mock()
    monkeypatch.setattr(cluster, "SCRIPT", script)
    monkeypatch.setattr(cluster, "STATE", tmp_path)
    monkeypatch.setattr(cluster, "containers", containers)
    monkeypatch.setattr(cluster, "save_images", lambda _directory: archive)

    def commands(image_id: str) -> list[str]:
        containers.podman.return_value.stdout = image_id
        calls.write_text("")
        archive.touch()
        with cluster.kubernetes(tmp_path, compiled=False):
            pass
        return calls.read_text().split()

    assert commands("first") == ["run", "load"]
    assert commands("first") == ["run"]
    assert commands("second") == ["run", "load"]


@pytest.mark.integration
def test_released_chart_accepts_its_production_values() -> None:
    values = production.production_values("0.2.0")
    chart = str(released.tree("0.2.0") / "helm/kvnode")
    done = charts.run("helm-4", "template", chart, "--values=-", input_text=json.dumps(values))
    assert done.returncode == 0, done.stderr
    assert all(values[feature]["enabled"] for feature in ("tls", "acl", "backup"))
