"""Prometheus evaluates the chart's alerts: each fires on its fault, and none on a healthy cluster."""

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from tests.support.deployment.charts import CHART, ROOT, render, run, the

pytestmark = pytest.mark.integration

Series = dict[str, str]
"""Values in promtool's notation, one per minute, by series. The label ``pod`` defaults to ``kvnode-0``."""


def latency(name: str, slow: int, labels: str = "") -> Series:
    """Return a histogram with 100 observations a minute, ``slow`` of which take 10 to 60 s."""
    counts = {"0.1": 100 - slow, "10.0": 100 - slow, "60.0": 100, "+Inf": 100}
    return {f'{name}_bucket{{{labels}le="{le}"}}': f"0+{count}x90" for le, count in counts.items()}


def hosts(names: str) -> Series:
    """Place one pod on the host of each letter."""
    return {
        f'kube_pod_info{{pod="kvnode-{number}",node="{host}"}}': "1x90"
        for number, host in enumerate(names)
    }


def size(*, members: int, voters: int, peers: int, voters_connected: int) -> Series:
    return {
        "kvnode_raft_members": f"{members}x90",
        "kvnode_raft_voters": f"{voters}x90",
        "kvnode_raft_peers_connected": f"{peers}x90",
        "kvnode_raft_voters_connected": f"{voters_connected}x90",
    }


CLIENT, SYNC = "kvnode_http_client_duration_seconds", "kvnode_log_sync_duration_seconds"
COMMIT, LATENESS = "kvnode_raft_commit_duration_seconds", "kvnode_check_lateness_seconds"
LAG = 'kvnode_raft_follower_lag{member="kvnode-1"}'
STUCK = 'kvnode_raft_follower_stuck_seconds{member="kvnode-1"}'
BACKUP = "kvnode_backup_last_success_timestamp_seconds"
JOB = 'kube_cronjob_status_%s{cronjob="kvnode-backup",pod=""}'
RELOADS = 'kvnode_tls_reload_failures_total{what="certificate"}'
REFUSED = 'kvnode_condition{code="reload_refused",severity="problem"}'
BASE: Series = {
    "kvnode_raft_is_leader": "1x90",
    'kvnode_raft_is_leader{pod="kvnode-1"}': "0x90",
    JOB % "last_schedule_time": "60x90",
    JOB % "last_successful_time": "90x90",
    JOB % "active": "0x90",
    'kvnode_http_client_requests_total{kind="read"}': "0+100x90",
}
"""The series that every scenario starts from."""
HEALTHY: Series = {
    "kvnode_raft_leader_lost_seconds": "0x90",
    "kvnode_raft_leader_changes_total": "7x90",
    "kvnode_raft_writes_failed_total": "7x90",
    **size(members=3, voters=3, peers=2, voters_connected=3),
    LAG: "50x90",
    STUCK: "0x90",
    "kvnode_volume_free_bytes": "900000000x90",
    "kvnode_volume_low": "0x90",
    "kvnode_log_spare_missing": "0x90",
    BACKUP: "0+60x90",
    **latency(CLIENT, 0, 'kind="read",'),
    **latency(CLIENT, 0, 'kind="write",'),
    **latency(SYNC, 0),
    **latency(COMMIT, 0),
    **latency(LATENESS, 0),
    "kvnode_http_client_errors_total": "0+1x90",
    'kvnode_http_requests_total{route="/health/leader",status="503"}': "0+600x90",
    "kvnode_http_rejected_total": "7x90",
    "kvnode_peers_identity_conflicts_total": "1x90",
    "kvnode_raft_history_conflict": "0x90",
    "kvnode_peers_secret_refused_total": "3x90",
    "kvnode_peers_tls_refused_total": "3x90",
    "kvnode_tls_certificate_expiry_seconds": "5000000x90",
    "kvnode_tls_ca_expiry_seconds": "90000000x90",
    RELOADS: "1x90",
    "kvnode_scrub_corrupt": "0x90",
    "kvnode_clock_skew_seconds": "1x90",
    "kvnode_acl_peer_port_unprotected": "0x90",
    "kvnode_acl_weaker_members": "0x90",
}


class Scenario(NamedTuple):
    changes: Series
    """The series that add to ``BASE`` or replace its values."""
    minute: int
    firing: str = ""
    """The names of all alerts that fire at that minute, without ``Kvnode``."""


SCENARIOS = {
    "a healthy cluster": Scenario(HEALTHY | hosts("abc"), 70),
    "no leader": Scenario(
        {"kvnode_raft_is_leader": "0x90", "kvnode_raft_leader_lost_seconds": "60x90"},
        5, "NoLeader NodeWithoutLeader",
    ),
    "two clusters": Scenario({"kvnode_raft_history_conflict": "1x90"}, 5, "HistoryConflict"),
    "an election": Scenario({"kvnode_raft_is_leader": "1 1 0 1"}, 2),
    "one of three is down": Scenario(
        size(members=3, voters=3, peers=1, voters_connected=2), 20, "MemberUnreachable NoFailureTolerated"
    ),
    "read replicas do not replace a voter": Scenario(
        size(members=5, voters=3, peers=3, voters_connected=2), 20, "MemberUnreachable NoFailureTolerated"
    ),
    "one of five is down": Scenario(
        size(members=5, voters=5, peers=3, voters_connected=4), 20, "MemberUnreachable"
    ),
    "a single node": Scenario(size(members=1, voters=1, peers=0, voters_connected=1), 20),
    "four voters": Scenario(size(members=4, voters=4, peers=3, voters_connected=4), 70, "EvenVoters"),
    "two of three pods on one host": Scenario(hosts("aab"), 40, "MajorityOnOneHost"),
    "two of four pods on one host": Scenario(hosts("aabc"), 40, "MajorityOnOneHost"),
    "two of five pods on one host": Scenario(hosts("aabcd"), 40),
    "elections repeat": Scenario({"kvnode_raft_leader_changes_total": "0+1x90"}, 15, "LeaderChanges"),
    "a rolling restart": Scenario({"kvnode_raft_leader_changes_total": "0x15 1 2 3x20"}, 25),
    "nothing commits": Scenario({"kvnode_raft_commit_stalled_seconds": "12x90"}, 5, "CommitsStalled"),
    "a follower lags": Scenario({LAG: "20000x90"}, 15, "FollowerBehind"),
    "a follower is stuck": Scenario({STUCK: "12x90"}, 5, "FollowerStuck"),
    "little free space": Scenario({"kvnode_volume_free_bytes": "100000000x90"}, 10, "VolumeFull"),
    "writes are rejected above the configured threshold": Scenario(
        {"kvnode_volume_free_bytes": "200000000x90", "kvnode_volume_low": "1x90"}, 10, "VolumeFull"
    ),
    "no space for a log segment": Scenario({"kvnode_log_spare_missing": "1x90"}, 10, "VolumeFull"),
    "free space falls": Scenario({"kvnode_volume_free_bytes": "900000000-1000000x90"}, 70, "VolumeFillsUp"),
    "the last backup is too old": Scenario({BACKUP: "60x90"}, 40, "BackupMissing"),
    "only one node knows the last backup": Scenario(
        {BACKUP: "60x90", BACKUP + '{pod="kvnode-1"}': "1500x90"}, 40
    ),
    "that node has restarted": Scenario({BACKUP: "60x25 1500x2 60x60"}, 40),
    "there never was a backup": Scenario({BACKUP: "_x5 0x90"}, 45, "BackupMissing"),
    "a new cluster awaits its first backup": Scenario({BACKUP: "_x40 0x50"}, 60),
    "the backup Job still runs": Scenario({JOB % "active": "1x90", JOB % "last_successful_time": "_"}, 20),
    "the first backup Job failed": Scenario({JOB % "last_successful_time": "_"}, 20, "BackupJobFailed"),
    "a later backup Job failed": Scenario({JOB % "last_successful_time": "30x90"}, 20, "BackupJobFailed"),
    "slow writes": Scenario(latency(CLIENT, 5, 'kind="write",'), 15, "Slow"),
    "slow syncs": Scenario(latency(SYNC, 5), 15, "SlowDisk"),
    "slow commits": Scenario(latency(COMMIT, 5), 15, "SlowCommits"),
    "late probes": Scenario(latency(LATENESS, 5), 15, "ChecksLate"),
    "writes keep failing": Scenario({"kvnode_raft_writes_failed_total": "0+1x90"}, 20, "WritesFailing"),
    "writes fail in one election": Scenario({"kvnode_raft_writes_failed_total": "0x16 500x9"}, 20),
    "requests fail": Scenario({"kvnode_http_client_errors_total": "0+10x90"}, 15, "Errors"),
    "requests are rejected": Scenario({"kvnode_http_rejected_total": "0+1x90"}, 15, "Overloaded"),
    "a corrupt file": Scenario({"kvnode_scrub_corrupt": "0 1 0x9"}, 5, "DataCorrupt"),
    "a slow clock": Scenario({"kvnode_clock_skew_seconds": "-60x90"}, 10, "ClockSkew"),
    "a copied volume": Scenario({"kvnode_peers_identity_conflicts_total": "0 0 1"}, 2, "IdentityConflict"),
    "an old certificate": Scenario(
        {"kvnode_tls_certificate_expiry_seconds": "500000x90"}, 70, "CertificateExpires"
    ),
    "an old CA": Scenario({"kvnode_tls_ca_expiry_seconds": "500000x90"}, 70, "CertificateExpires"),
    "a rejected file stays": Scenario({RELOADS: "0 0 1x90", REFUSED: "0 0 1x90"}, 70, "CertificateRefused"),
    "a rejected file is corrected": Scenario({RELOADS: "0 0 1x90", REFUSED: "0 0 1 0x90"}, 5),
    "a poll sees half of a rotation": Scenario({RELOADS: "0 0 1", REFUSED: "0x90"}, 2),
    "an open peer port": Scenario({"kvnode_acl_peer_port_unprotected": "1x90"}, 70, "AclsBypassable"),
    "a member without ACLs": Scenario({"kvnode_acl_weaker_members": "1x90"}, 70, "AclsBypassable"),
    "a wrong peer secret": Scenario({"kvnode_peers_secret_refused_total": "0+1x90"}, 20, "PeerRefused"),
    "a wrong peer certificate": Scenario({"kvnode_peers_tls_refused_total": "0+1x90"}, 20, "PeerRefused"),
}  # fmt: skip


@pytest.fixture(scope="module")
def alerts() -> list[dict[str, Any]]:
    rule = {"enabled": True, "backupMaxAgeSeconds": 1800}
    values = {"metrics": {"prometheusRule": rule}, "backup": {"enabled": True}}
    (group,) = the(render("helm-4", values), "PrometheusRule")["spec"]["groups"]
    return list(group["rules"])


def write_rules(directory: Path, rules: list[dict[str, Any]]) -> str:
    path = directory / "rules.yaml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "kvnode", "rules": rules}]}))
    return str(path)


def test_promtool_accepts_the_alerts_and_the_dashboard_queries(
    alerts: list[dict[str, Any]], tmp_path: Path
) -> None:
    panels = json.loads((CHART / "dashboards" / "kvnode.json").read_text())["panels"]
    queries = [
        {
            "record": f"panel_{panel['id']}_{target['refId']}",
            "expr": target["expr"].replace("$__rate_interval", "1m"),
        }
        for panel in panels
        for target in panel["targets"]
    ]
    done = run("promtool", "check", "rules", write_rules(tmp_path, alerts + queries))
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_fires_in_a_scenario(alerts: list[dict[str, Any]]) -> None:
    tested = {f"Kvnode{name}" for each in SCENARIOS.values() for name in each.firing.split()}
    assert tested == {rule["alert"] for rule in alerts}


def test_runbook_has_a_section_for_exactly_the_alerts(alerts: list[dict[str, Any]]) -> None:
    """A section gives the severity and the meaning, then one command, and then the remedy."""
    (page,) = {rule["annotations"]["runbook_url"].partition("#")[0] for rule in alerts}
    section = r"^### (\w+)\n\n\*\*(\w+)\.\*\* (?:.+\n)+\n    (?:kvnode|kubectl) .+\n\n[^#\s]"
    text = (ROOT / page).read_text()
    found = re.findall(section, text, re.MULTILINE)
    assert len(found) == text.count("\n### ")
    assert {name: (f"{page}#{name.lower()}", severity.lower()) for name, severity in found} == {
        rule["alert"]: (rule["annotations"]["runbook_url"], rule["labels"]["severity"])
        for rule in alerts
    }


def test_alerts_link_to_the_published_runbook() -> None:
    rule = {"enabled": True, "runbookUrl": "https://wiki.example/kvnode"}
    objects = render("helm-4", {"metrics": {"prometheusRule": rule}})
    first = the(objects, "PrometheusRule")["spec"]["groups"][0]["rules"][0]
    assert first["annotations"]["runbook_url"] == "https://wiki.example/kvnode#kvnodenoleader"


def with_target_labels(series: str, namespace: str) -> str:
    name, _, labels = series.removesuffix("}").partition("{")
    pod = "" if "pod=" in labels else 'pod="kvnode-0",'
    return f'{name}{{namespace="{namespace}",{pod}{labels}}}'


def evaluate(directory: Path, rules: list[dict[str, Any]], scenarios: dict[str, Scenario]) -> None:
    """Check that exactly the expected alerts fire. The name of a scenario is its namespace."""
    case = {
        "interval": "1m",
        "input_series": [
            {"series": with_target_labels(series, name), "values": values.replace("x90", f"x{minute}")}
            for name, (changes, minute, _) in scenarios.items()
            for series, values in (BASE | changes).items()
        ],
        "promql_expr_test": [
            {
                "expr": f'group by (alertname) (ALERTS{{alertstate="firing",namespace="{name}"}})',
                "eval_time": f"{minute}m",
                "exp_samples": [
                    {"labels": f'{{alertname="Kvnode{alert}"}}', "value": 1} for alert in firing.split()
                ],
            }
            for name, (_, minute, firing) in scenarios.items()
        ],
    }  # fmt: skip
    path = directory / "scenarios.json"
    path.write_text(json.dumps({"rule_files": [write_rules(directory, rules)], "tests": [case]}))
    done = run("promtool", "test", "rules", str(path))
    assert done.returncode == 0, done.stdout + done.stderr


def test_exactly_the_expected_alerts_fire(alerts: list[dict[str, Any]], tmp_path: Path) -> None:
    """The rules are widened to all namespaces, because a database for each scenario is slow to create."""
    widened = [
        rule | {"expr": rule["expr"].replace('namespace="default"', 'namespace!=""')}
        for rule in alerts
    ]
    evaluate(tmp_path, widened, SCENARIOS)


def test_release_without_scraped_pods_has_no_leader(
    alerts: list[dict[str, Any]], tmp_path: Path
) -> None:
    """A release in another namespace neither hides this alert nor raises its own."""
    scenarios = {
        "default": Scenario(dict.fromkeys(BASE, "_"), 5, "NoLeader"),
        "other": Scenario({STUCK: "12x90"}, 5),
    }
    evaluate(tmp_path, alerts, scenarios)
