"""The setup of ``make test-kubernetes``, as far as it can be tested without a cluster."""

import json
import re
import shutil
from pathlib import Path
from unittest import mock

import pytest

from tests.suites.deployment.live import cluster, production
from tests.support import released
from tests.support.deployment import charts
from tests.support.procedures import ROOT, Page, code_blocks


def test_live_tests_refer_to_every_block_of_the_guide() -> None:
    """This also fails if they refer to a heading or a block that no longer exists."""
    source = "".join(path.read_text() for path in Path(cluster.__file__).parent.glob("test_*.py"))
    used = {cluster.values_in(*at) for at in re.findall(r'values_in\("(.+?)", "(.+?)"', source)}
    for _, heading, index in re.findall(r"""guide\((["'])(.+?)\1\)(?:\[(\d)\])?""", source):
        blocks = cluster.guide(heading)
        used.update([blocks[int(index)]] if index else blocks)
    pages = [ROOT / "docs/operations/kubernetes.md", *ROOT.glob("docs/operations/kubernetes/*.md")]
    expected = {block.text for page in pages for block in Page(str(page.relative_to(ROOT))).rest()}
    runbook = code_blocks(Page("docs/operations/alerts.md").text)
    expected |= {block.text for block in runbook if block.text.startswith("kubectl")}
    assert expected - used == set()


def test_runbook_searches_for_events_that_exist() -> None:
    """The live tests cause only some of them. log_events.txt lacks the informational ones."""
    source = "".join(path.read_text() for path in ROOT.glob("kvnode/**/*.py"))
    names = " ".join(set(re.findall(r'"(\w+_\w+)"', source)))
    patterns = re.findall(r"\| grep (?:-E )?'?([^'\n]+)", Page("docs/operations/alerts.md").text)
    events = [
        prefix + choice + suffix
        for prefix, choices, suffix in re.findall(r"(\w+)(?:\((.+?)\)(\w*))?", "|".join(patterns))
        for choice in choices.split("|")
    ]
    assert {"clock_skewed", "peer_tls_refused"} <= set(events)
    assert [event for event in events if event not in names] == []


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


def test_component_that_has_exited_is_reported_with_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script, state = (tmp_path / path.relative_to(ROOT) for path in (cluster.SCRIPT, cluster.STATE))
    script.parent.mkdir(parents=True)
    monkeypatch.setattr(cluster, "SCRIPT", shutil.copy(cluster.SCRIPT, script))
    (state / "log").mkdir(parents=True)
    (state / "log/kubelet2.log").write_text("panic: nil pointer\n")
    cluster.require_components()
    (state / "exited").write_text("kubelet2\n")
    with pytest.raises(pytest.fail.Exception, match=r"(?s)kubelet2 has exited.*nil pointer"):
        cluster.require_components()


@pytest.mark.integration
def test_previous_chart_accepts_its_production_values() -> None:
    values = production.production_values(released.PREVIOUS)
    chart = str(released.tree(released.PREVIOUS) / "helm/kvnode")
    done = charts.run("helm-4", "template", chart, "--values=-", input_text=json.dumps(values))
    assert done.returncode == 0, done.stderr
    assert all(values[feature]["enabled"] for feature in ("tls", "acl", "backup"))
