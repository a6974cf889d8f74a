"""The objects that each released chart creates, reduced to what an upgrade must not change.

A release that is installed today can come from any chart, but only the previous release's source is in
the repository. To freeze a release before its source is deleted, run::

    python -m tests.support.deployment.released_charts VERSION PATH_OF_ITS_CHART
"""

import json
import lzma
import sys
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from tests.support import released
from tests.support.deployment.charts import CRDS, SUITE, Object, parsed, run

FROZEN = SUITE / "released_charts"
IMMUTABLE_FIELDS = {
    "StatefulSet": ("serviceName", "podManagementPolicy", "selector", "volumeClaimTemplates"),
    "Deployment": ("selector",),
    "Job": ("selector", "template"),
    "PersistentVolumeClaim": ("accessModes", "storageClassName"),
    "Service": ("clusterIP",),
}
"""Fields that Kubernetes does not allow to change after an object is created."""


class ReleasedChart(NamedTuple):
    """What the tests need to know about a chart."""

    defaults: dict[str, Any]
    """Its ``values.yaml``, which ``--reuse-values`` carries over."""
    values: dict[str, str]
    """The text of each values file that it supports."""
    fixed: dict[str, dict[str, Object]]
    """The result of ``fixed_fields`` for each of those files."""


def rendered(helm: str, chart: Path, values: str) -> list[Object] | str:
    """Render a chart. Return the objects, or helm's error message."""
    apis = [word for crd in CRDS for word in ("--api-versions", crd)]
    done = run(
        helm, "template", "kvnode", str(chart), "--namespace=default", "--values=-", *apis,
        input_text=values,
    )  # fmt: skip
    return parsed(done.stdout) if done.returncode == 0 else done.stderr


def fixed_fields(objects: list[Object]) -> dict[str, Object]:
    """Return the immutable fields by kind and name. Hooks are omitted, because upgrades recreate them."""
    fixed = {}
    for each in objects:
        if "helm.sh/hook" not in each["metadata"].get("annotations", {}):
            names = IMMUTABLE_FIELDS.get(each["kind"], ())
            fields = {name: each["spec"].get(name) for name in names}
            fields["roleRef"] = each.get("roleRef")
            fixed[f"{each['kind']} {each['metadata']['name']}"] = fields
    return fixed


def describe(chart: Path) -> ReleasedChart:
    """Render a chart with each values file that it supports."""
    description = ReleasedChart(yaml.safe_load((chart / "values.yaml").read_text()), {}, {})
    paths = sorted((SUITE / "values").glob("*.yaml"))
    for path in paths:
        objects = rendered("helm-4", chart, path.read_text())
        if isinstance(objects, list):
            description.values[path.stem] = path.read_text()
            description.fixed[path.stem] = fixed_fields(objects)
    assert len(description.values) > len(paths) / 2, rendered("helm-4", chart, "")
    return description


def versions() -> list[str]:
    """Return the frozen releases and the previous one."""
    frozen = {path.name.removesuffix(".json.xz") for path in FROZEN.glob("*.json.xz")}
    return sorted(frozen | {released.PREVIOUS})


def load(version: str) -> ReleasedChart:
    """Render the previous release's chart, or read a frozen one."""
    if version == released.PREVIOUS:
        return describe(released.tree(version) / "helm/kvnode")
    text = lzma.decompress((FROZEN / f"{version}.json.xz").read_bytes())
    return ReleasedChart(**json.loads(text))


def freeze(version: str, chart: Path) -> None:
    """Write the file of a release."""
    text = json.dumps(describe(chart)._asdict(), indent=1, sort_keys=True)
    (FROZEN / f"{version}.json.xz").write_bytes(lzma.compress(text.encode()))


if __name__ == "__main__":
    freeze(sys.argv[1], Path(sys.argv[2]))
