"""``helm upgrade`` from the chart of each release gives what Kubernetes takes, and loses nothing."""

from __future__ import annotations

import copy
import functools
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.deployment.charts import CHART, CRDS, HELMS, HERE, Object, parsed, run, the, voters
from tests.deployment.test_chart import agent_config
from tests.upgrades import released

QUICK = {"default", "extras", "ipv6"}
SETS = [
    name if name in QUICK else pytest.param(name, marks=pytest.mark.slow)
    for name in sorted(path.stem for path in (HERE / "values").glob("*.yaml"))
]
"""Each needs up to three runs of helm."""
FIXED = {
    "StatefulSet": ("serviceName", "podManagementPolicy", "selector", "volumeClaimTemplates"),
    "Deployment": ("selector",),
    "Job": ("selector", "template"),
    "PersistentVolumeClaim": ("accessModes", "storageClassName"),
    "Service": ("clusterIP",),
}
"""What Kubernetes lets nobody change once the object is there."""


@functools.cache
def rendered(helm: str, chart: Path, name: str) -> list[Object] | str:
    """The objects of a set of values, or why there are none."""
    values = (HERE / "values" / f"{name}.yaml").read_text()
    apis = [word for crd in CRDS for word in ("--api-versions", crd)]
    done = run(
        helm, "template", "kvnode", str(chart), "--namespace=default", "--values=-", *apis,
        input_text=values,
    )  # fmt: skip
    return parsed(done.stdout) if done.returncode == 0 else done.stderr


@pytest.fixture(scope="module")
def reused(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Today's chart with a release's defaults, as ``--reuse-values`` has it: whatever is new is missing."""
    charts = {}
    for version in released.versions():
        place = tmp_path_factory.mktemp(f"from-{version}") / "kvnode"
        shutil.copytree(CHART, place)
        shutil.copy(released.tree(version) / "helm/kvnode/values.yaml", place)
        charts[version] = place
    return charts


def refused(before: list[Object], after: list[Object]) -> Iterator[str]:
    """What Kubernetes, or whoever depends on an object, would not stand."""
    now = {(found["kind"], found["metadata"]["name"]): found for found in after}
    for found in before:
        if "helm.sh/hook" in found["metadata"].get("annotations", {}):
            continue  # made anew by each upgrade
        kind, name = found["kind"], found["metadata"]["name"]
        other = now.get((kind, name))
        if other is None and kind == "Job":
            continue  # a Job is immutable, so its name has a hash of its pod, which includes the image
        if other is None:
            yield f"{kind} {name} is gone"
            continue
        parts: list[tuple[Any, Any, str]] = [
            (found.get("spec", {}).get(part), other.get("spec", {}).get(part), part)
            for part in FIXED.get(kind, ())
        ]
        parts.append((found.get("roleRef"), other.get("roleRef"), "roleRef"))
        yield from (
            f"{kind} {name}: {part}: {old} -> {new}" for old, new, part in parts if old != new
        )


@pytest.mark.slow
@pytest.mark.parametrize("helm", HELMS)
@pytest.mark.parametrize("name", SETS)
@pytest.mark.parametrize("version", released.versions())
def test_a_release_of_an_older_chart_can_be_upgraded(
    version: str, name: str, helm: str, reused: dict[str, Path]
) -> None:
    """With ``--reset-then-reuse-values``, and with ``--reuse-values``."""
    before = rendered(helm, released.tree(version) / "helm/kvnode", name)
    if isinstance(before, str):
        pytest.skip(f"{version} had no such values")
    for chart in (CHART, reused[version]):
        after = rendered(helm, chart, name)
        assert not isinstance(after, str), after
        assert not list(refused(before, after))


@pytest.mark.parametrize("name", SETS)
@pytest.mark.parametrize("version", released.versions())
def test_an_older_chart_runs_todays_image(version: str, name: str, tmp_path: Path) -> None:
    """Only the tag is changed: today's agent takes every argument and setting."""
    before = rendered("helm-4", released.tree(version) / "helm/kvnode", name)
    if isinstance(before, str):
        pytest.skip(f"{version} had no such values")
    stateful = voters(before)
    pod = f"{stateful['metadata']['name']}-0"
    assert agent_config(before, stateful, pod, tmp_path).node_name == pod


def test_what_kubernetes_refuses_is_found() -> None:
    before = rendered("helm-4", CHART, "default")
    assert isinstance(before, list)
    after = copy.deepcopy(before)
    voters(after)["spec"]["selector"]["matchLabels"]["more"] = "labels"
    after.remove(the(after, "Service", "kvnode"))
    assert sorted(what.partition(":")[0] for what in refused(before, after)) == [
        "Service kvnode is gone",
        "StatefulSet kvnode",
    ]
