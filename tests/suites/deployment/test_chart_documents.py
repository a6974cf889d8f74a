"""The chart's generated files are up to date, and its alerts and dashboard work."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.server.config.settings import SETTINGS
from scripts import chart_docs
from tests.support.certificates import Files
from tests.support.deployment.charts import CHART, ROOT, render, the
from tests.support.processes import running_cluster

RULES = {"metrics": {"prometheusRule": {"enabled": True}, "dashboard": {"enabled": True}}}


def test_the_table_of_values_is_current() -> None:
    """Regenerate with ``python scripts/chart_docs.py``."""
    assert (CHART / "README.md").read_text() == chart_docs.readme()


def test_settings_schema_is_current() -> None:
    """Regenerate with ``python scripts/chart_docs.py``."""
    assert (CHART / "values.schema.json").read_text() == chart_docs.schema()


def test_defaults_file_is_current() -> None:
    """Regenerate with ``python scripts/chart_docs.py``."""
    assert (CHART / "files" / "defaults.json").read_text() == chart_docs.defaults()


def test_settings_managed_by_the_chart_exist() -> None:
    assert set(SETTINGS) >= chart_docs.OWNED


def test_every_value_is_in_the_schema() -> None:
    """Otherwise the schema would reject a default or accept a misspelled value."""
    schema = json.loads((CHART / "values.schema.json").read_text())
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    assert list(_unknown(values, schema, schema, "")) == []


def _unknown(
    values: dict[str, Any], schema: dict[str, Any], root: dict[str, Any], at: str
) -> Iterator[str]:
    if "$ref" in schema:
        schema = root["definitions"][schema["$ref"].rpartition("/")[2]]
    properties = schema.get("properties")
    if properties is None:
        return
    assert schema.get("additionalProperties") is False, f"{at or 'the root'} is not strict"
    for key, value in values.items():
        if key not in properties:
            yield f"{at}{key}"
        elif isinstance(value, dict):
            yield from _unknown(value, properties[key], root, f"{at}{key}.")


def test_only_one_template_reads_the_cluster() -> None:
    reads = re.compile(r'lookup "|\.Capabilities|\.Release\.Is|"kvnode\.live')
    templates = (CHART / "templates").rglob("*.*")
    assert [path.name for path in templates if reads.search(path.read_text())] == ["_live.tpl"]


def test_versions_agree() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["appVersion"] == __version__
    assert f"ARG VERSION={__version__}\n" in (ROOT / "Dockerfile").read_text()


# -- metrics ----------------------------------------------------------------------------------------


@pytest.fixture
async def exported(tmp_path: Path) -> set[str]:
    """Return the names of all samples that a node's ``/metrics`` can export."""
    files = Files(tmp_path / "tls")
    files.issue()
    flags = [f"--tls-{name}-file={getattr(files, name)}" for name in ("cert", "key", "ca")]
    async with running_cluster(tmp_path, 1, flags=[*flags, "--no-tls-http"]) as cluster:
        await cluster.ready()
        text = (await cluster.read(cluster.nodes[0], "/metrics")).decode()
    names: set[str] = set()
    for name, kind in re.findall(r"^# TYPE (\S+) (\w+)$", text, re.MULTILINE):
        names.add(name)
        if kind == "histogram":
            names |= {f"{name}_bucket", f"{name}_sum", f"{name}_count"}
    return names


@pytest.mark.integration
def test_alerts_and_dashboard_use_metrics_that_exist(exported: set[str]) -> None:
    """An alert on a metric that is not exported never fires."""
    objects = render("helm-4", RULES)
    alerts = [
        r["expr"] for g in the(objects, "PrometheusRule")["spec"]["groups"] for r in g["rules"]
    ]
    dashboard = json.loads(the(objects, "ConfigMap", "kvnode-dashboard")["data"]["kvnode.json"])
    panels = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    assert len(alerts) > 10
    assert len(panels) > 20
    # Match only names that precede a selector, because label values include pod names.
    used = set(re.findall(r"\b((?:kvnode|process)_\w+)\{", " ".join(alerts + panels)))
    assert used - exported == set()


def test_the_dashboard_names_nodes_outside_kubernetes_too() -> None:
    """Prometheus gives every target an ``instance`` label, but ``pod`` exists only on Kubernetes."""
    text = (CHART / "dashboards" / "kvnode.json").read_text()
    assert text.count("{{pod}}") == text.count("{{pod}} {{instance}}") > 10
    assert "by (pod)" not in text
