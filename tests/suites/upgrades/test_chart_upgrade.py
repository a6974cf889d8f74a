"""``helm upgrade`` from each released chart changes no immutable field and deletes no object."""

from __future__ import annotations

import copy
import functools
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import released
from tests.support.deployment.charts import CHART, CRDS, SUITE, Object, parsed, run, the, voters
from tests.support.deployment.variants import agent_config

pytestmark = pytest.mark.integration

HELMS = ("helm-4", pytest.param("helm-3.17", marks=pytest.mark.soak))
IMMUTABLE_FIELDS = {
    "StatefulSet": ("serviceName", "podManagementPolicy", "selector", "volumeClaimTemplates"),
    "Deployment": ("selector",),
    "Job": ("selector", "template"),
    "PersistentVolumeClaim": ("accessModes", "storageClassName"),
    "Service": ("clusterIP",),
}
"""Fields that Kubernetes does not allow to change after an object is created."""


@functools.cache
def rendered(helm: str, chart: Path, name: str) -> list[Object] | str:
    """Render a chart with a values file. Return the objects, or helm's error message."""
    values = (SUITE / "values" / f"{name}.yaml").read_text()
    apis = [word for crd in CRDS for word in ("--api-versions", crd)]
    done = run(
        helm, "template", "kvnode", str(chart), "--namespace=default", "--values=-", *apis,
        input_text=values,
    )  # fmt: skip
    return parsed(done.stdout) if done.returncode == 0 else done.stderr


def installations(helm: str, version: str) -> dict[str, list[Object]]:
    """Render a released chart with each values file that it supports."""
    chart = released.tree(version) / "helm/kvnode"
    names = sorted(path.stem for path in (SUITE / "values").glob("*.yaml"))
    results = {name: rendered(helm, chart, name) for name in names}
    supported = {name: objects for name, objects in results.items() if isinstance(objects, list)}
    assert len(supported) > len(names) / 2, results["default"]
    return supported


@pytest.fixture(scope="module")
def reused(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Return the current chart with each release's defaults, as ``--reuse-values`` renders it."""
    charts = {}
    for version in released.versions():
        place = tmp_path_factory.mktemp(f"from-{version}") / "kvnode"
        shutil.copytree(CHART, place)
        shutil.copy(released.tree(version) / "helm/kvnode/values.yaml", place)
        charts[version] = place
    return charts


def breaking_changes(before: list[Object], after: list[Object]) -> Iterator[str]:
    """Yield each changed immutable field and each deleted object."""
    now = {(found["kind"], found["metadata"]["name"]): found for found in after}
    for found in before:
        if "helm.sh/hook" in found["metadata"].get("annotations", {}):
            continue  # recreated by each upgrade
        kind, name = found["kind"], found["metadata"]["name"]
        other = now.get((kind, name))
        if other is None and kind == "Job":
            continue  # a Job is immutable, so its name has a hash of its pod, which includes the image
        if other is None:
            yield f"{kind} {name} is gone"
            continue
        parts: list[tuple[Any, Any, str]] = [
            (found.get("spec", {}).get(part), other.get("spec", {}).get(part), part)
            for part in IMMUTABLE_FIELDS.get(kind, ())
        ]
        parts.append((found.get("roleRef"), other.get("roleRef"), "roleRef"))
        yield from (
            f"{kind} {name}: {part}: {old} -> {new}" for old, new, part in parts if old != new
        )


@pytest.mark.parametrize("helm", HELMS)
@pytest.mark.parametrize("version", released.versions())
def test_a_release_of_an_older_chart_can_be_upgraded(
    version: str, helm: str, reused: dict[str, Path]
) -> None:
    """Covers both ``--reset-then-reuse-values`` and ``--reuse-values``."""
    for name, before in installations(helm, version).items():
        for chart in (CHART, reused[version]):
            after = rendered(helm, chart, name)
            assert not isinstance(after, str), (name, after)
            assert not list(breaking_changes(before, after)), name


@pytest.mark.parametrize("version", released.versions())
def test_older_chart_runs_the_current_image(version: str, tmp_path: Path) -> None:
    """If only the image tag changes, the current agent accepts every argument and setting."""
    for name, before in installations("helm-4", version).items():
        stateful = voters(before)
        pod = f"{stateful['metadata']['name']}-0"
        (tmp_path / name).mkdir()
        assert agent_config(before, stateful, pod, tmp_path / name).node_name == pod


def test_breaking_changes_are_detected() -> None:
    before = rendered("helm-4", CHART, "default")
    assert isinstance(before, list)
    after = copy.deepcopy(before)
    voters(after)["spec"]["selector"]["matchLabels"]["more"] = "labels"
    after.remove(the(after, "Service", "kvnode"))
    assert sorted(what.partition(":")[0] for what in breaking_changes(before, after)) == [
        "Service kvnode is gone",
        "StatefulSet kvnode",
    ]
