"""The chart's generated files are up to date, and its alerts and dashboard work."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.config.settings import SETTINGS
from scripts import chart_docs
from tests.deployment.charts import CHART, ROOT, render, run, the
from tests.tls.conftest import Files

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


def test_versions_agree() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["appVersion"] == __version__
    assert f"ARG VERSION={__version__}\n" in (ROOT / "Dockerfile").read_text()


# -- metrics ----------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def exported(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    """Return the names of all samples that a node's ``/metrics`` can export."""
    files = Files(tmp_path_factory.mktemp("tls"))
    files.issue()
    command = [sys.executable, "-m", "kvnode", "agent", "--dev", "--http-port=0", "--peer-port=0"]
    command += [f"--tls-{name}-file={getattr(files, name)}" for name in ("cert", "key", "ca")]
    command += ["--no-tls-http"]
    node = subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    try:
        assert node.stderr is not None
        started = next(e for e in map(json.loads, node.stderr) if e["event"] == "node_started")
        address = f"http://{started['http_address']}/metrics"
        with urllib.request.urlopen(address, timeout=10) as response:
            text = response.read().decode()
    finally:
        node.kill()
        node.wait()
        if node.stderr is not None:
            node.stderr.close()
    names: set[str] = set()
    for name, kind in re.findall(r"^# TYPE (\S+) (\w+)$", text, re.MULTILINE):
        names.add(name)
        if kind == "histogram":
            names |= {f"{name}_bucket", f"{name}_sum", f"{name}_count"}
    return names


@pytest.mark.slow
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


@pytest.fixture
def rules(tmp_path: Path) -> Path:
    """Write the chart's alerts to a Prometheus rule file and return its path."""
    rule = {"enabled": True, "backupMaxAgeSeconds": 1800}
    values = {"metrics": {"prometheusRule": rule}, "backup": {"enabled": True}}
    groups = the(render("helm-4", values), "PrometheusRule")["spec"]["groups"]
    path = tmp_path / "rules.yaml"
    path.write_text(yaml.safe_dump({"groups": groups}))
    return path


def test_promtool_accepts_the_alerts(rules: Path) -> None:
    done = run("promtool", "check", "rules", str(rules))
    assert done.returncode == 0, done.stdout + done.stderr


LEADS = {'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90"}
BACKUP_0 = 'kvnode_backup_last_success_timestamp_seconds{pod="kvnode-0"}'
BACKUP_1 = 'kvnode_backup_last_success_timestamp_seconds{pod="kvnode-1"}'
JOB = 'kube_cronjob_status_%s{cronjob="kvnode-backup"}'
SCHEDULED = LEADS | {JOB % "last_schedule_time": "60x90", JOB % "active": "0x90"}
SCENARIOS: dict[str, tuple[dict[str, str], str, set[str]]] = {
    # (series with one sample per minute, evaluation time, alerts expected to fire)
    "a healthy cluster": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kvnode_raft_is_leader{pod="kvnode-1"}': "0x90",
            'kvnode_raft_members{pod="kvnode-0"}': "3x90",
            'kvnode_raft_voters{pod="kvnode-0"}': "3x90",
            'kvnode_raft_peers_connected{pod="kvnode-0"}': "2x90",
            'kvnode_raft_term{pod="kvnode-0"}': "7x90",
            'kvnode_volume_free_bytes{pod="kvnode-0"}': "900000000x90",
        },
        "80m",
        set(),
    ),
    "no leader": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "0x10",
            'kvnode_raft_is_leader{pod="kvnode-1"}': "0x10",
            'kvnode_raft_leader_lost_seconds{pod="kvnode-0"}': "60x10",
        },
        "5m",
        {"KvnodeNoLeader", "KvnodeNodeWithoutLeader"},
    ),
    "no pod can be scraped": ({}, "5m", {"KvnodeNoLeader"}),
    "one of three is gone": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x30",
            'kvnode_raft_members{pod="kvnode-0"}': "3x30",
            'kvnode_raft_voters{pod="kvnode-0"}': "3x30",
            'kvnode_raft_peers_connected{pod="kvnode-0"}': "1x30",
        },
        "20m",
        {"KvnodeMemberUnreachable", "KvnodeNoFailureTolerated"},
    ),
    "one of five is gone": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x30",
            'kvnode_raft_members{pod="kvnode-0"}': "5x30",
            'kvnode_raft_voters{pod="kvnode-0"}': "5x30",
            'kvnode_raft_peers_connected{pod="kvnode-0"}': "3x30",
        },
        "20m",
        {"KvnodeMemberUnreachable"},
    ),
    "four voters": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kvnode_raft_members{pod="kvnode-0"}': "4x90",
            'kvnode_raft_voters{pod="kvnode-0"}': "4x90",
            'kvnode_raft_peers_connected{pod="kvnode-0"}': "3x90",
        },
        "80m",
        {"KvnodeEvenVoters"},
    ),
    "a certificate was not renewed": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kvnode_tls_certificate_expiry_seconds{pod="kvnode-0"}': "500000x90",
            'kvnode_tls_ca_expiry_seconds{pod="kvnode-0"}': "90000000x90",
            'kvnode_peers_tls_refused_total{pod="kvnode-0"}': "3x90",
        },
        "80m",
        {"KvnodeCertificateExpires"},
    ),
    "a member stays behind": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kvnode_raft_follower_stuck_seconds{pod="kvnode-0",member="kvnode-1"}': "0x90",
            'kvnode_raft_follower_stuck_seconds{pod="kvnode-0",member="kvnode-2"}': "12x90",
        },
        "5m",
        {"KvnodeFollowerStuck"},
    ),
    "two of three pods on one host": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kube_pod_info{pod="kvnode-0",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-1",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-2",node="b"}': "1x90",
        },
        "40m",
        {"KvnodeMajorityOnOneHost"},
    ),
    "two of four pods on one host, whose loss leaves no quorum": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kube_pod_info{pod="kvnode-0",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-1",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-2",node="b"}': "1x90",
            'kube_pod_info{pod="kvnode-3",node="c"}': "1x90",
        },
        "40m",
        {"KvnodeMajorityOnOneHost"},
    ),
    "two of five pods on one host": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kube_pod_info{pod="kvnode-0",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-1",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-2",node="b"}': "1x90",
            'kube_pod_info{pod="kvnode-3",node="c"}': "1x90",
            'kube_pod_info{pod="kvnode-4",node="d"}': "1x90",
        },
        "40m",
        set(),
    ),
    "a host for each pod": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kube_pod_info{pod="kvnode-0",node="a"}': "1x90",
            'kube_pod_info{pod="kvnode-1",node="b"}': "1x90",
            'kube_pod_info{pod="kvnode-2",node="c"}': "1x90",
        },
        "40m",
        set(),
    ),
    "the last backup is too old": (LEADS | {BACKUP_0: "60x90"}, "40m", {"KvnodeBackupMissing"}),
    "only one node knows the last backup": (
        LEADS | {BACKUP_0: "60x90", BACKUP_1: "1500x90"},
        "40m",
        set(),
    ),
    "that node has restarted": (LEADS | {BACKUP_0: "60x25 1500x2 60x60"}, "40m", set()),
    "there never was a backup": (LEADS | {BACKUP_0: "_x5 0x90"}, "45m", {"KvnodeBackupMissing"}),
    "a new cluster awaits its first backup": (LEADS | {BACKUP_0: "_x40 0x50"}, "60m", set()),
    "the backup Job succeeded": (SCHEDULED | {JOB % "last_successful_time": "90x90"}, "20m", set()),
    "the backup Job still runs": (SCHEDULED | {JOB % "active": "1x90"}, "20m", set()),
    "the first backup Job failed": (SCHEDULED, "20m", {"KvnodeBackupJobFailed"}),
    "a later backup Job failed": (
        SCHEDULED | {JOB % "last_successful_time": "30x90"},
        "20m",
        {"KvnodeBackupJobFailed"},
    ),
    "a volume fills up": (
        {
            'kvnode_raft_is_leader{pod="kvnode-0"}': "1x90",
            'kvnode_volume_free_bytes{pod="kvnode-0"}': "100000000x90",
        },
        "10m",
        {"KvnodeVolumeFull"},
    ),
}


@pytest.mark.slow
def test_alerts_fire_when_they_should(rules: Path, tmp_path: Path) -> None:
    """Evaluate the scenarios with promtool."""
    groups = yaml.safe_load(rules.read_text())["groups"]
    names = [rule["alert"] for group in groups for rule in group["rules"]]
    cases = []
    for series, _, _ in SCENARIOS.values():
        named = {
            name.replace("{", '{namespace="default",'): values for name, values in series.items()
        }
        cases.append({
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in named.items()],
        })  # fmt: skip
    # Only alert names matter here, so check whether any instance of each alert fires.
    for case, (_, moment, firing) in zip(cases, SCENARIOS.values(), strict=True):
        case["promql_expr_test"] = [
            {
                "expr": f'count by (alertname) (ALERTS{{alertstate="firing",alertname="{name}"}})',
                "eval_time": moment,
                "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1}]
                if name in firing
                else [],
            }
            for name in names
        ]
    path = tmp_path / "stories.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(rules)], "tests": cases}))
    done = run("promtool", "test", "rules", str(path))
    assert done.returncode == 0, done.stdout + done.stderr
