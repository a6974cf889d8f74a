"""Tests of the rendered chart, with two versions of Helm and three of Kubernetes."""

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.server.config.settings import SETTINGS
from tests.support.deployment.charts import (
    CHART,
    CRDS,
    DUMPER,
    HELMS,
    KUBERNETES,
    ROOT,
    SUITE,
    Object,
    environment,
    expanded,
    helm,
    parsed,
    pod_specs,
    render,
    run,
    schema_errors,
    the,
    voters,
)
from tests.support.deployment.golden import differences
from tests.support.deployment.variants import SETS, agent_config, rendered, values_of

pytestmark = pytest.mark.integration

FOREIGN_SECURITY = {"extras"}
"""Value sets that clear the security context."""
OUTSIDE = ["kvnode.example", "kvnode-leader.default", "kvnode-read", "192.0.2.1"]
"""Hosts that name the cluster only with some values."""


def test_value_sets_are_found() -> None:
    """With an empty directory, the tests below would pass without checking anything."""
    assert len(SETS) >= 12


@pytest.mark.parametrize("helm_name", HELMS)
def test_helm_lint_passes(helm_name: str) -> None:
    done = helm(helm_name, ("lint", "--strict"), crds=())
    assert done.returncode == 0, done.stdout + done.stderr
    assert "[WARNING]" not in done.stdout


@cache
def golden_text(helm_name: str, name: str) -> str:
    """Return the objects of a value set as YAML, without the parts that change independently of it."""
    objects = rendered(helm_name, name)
    text = yaml.dump_all(objects, Dumper=DUMPER, width=120, sort_keys=True)
    return text.replace(__version__, "0.1.0")


def golden_path(name: str) -> Path:
    return SUITE / "golden" / ("default.yaml" if name == "default" else f"{name}.diff")


@pytest.mark.parametrize("name", SETS)
def test_output_matches_the_golden_file(name: str, request: pytest.FixtureRequest) -> None:
    """One golden file has the default rendering, and the others show how each value set differs from it."""
    text = golden_text("helm-4", name)
    if name != "default":
        text = differences(golden_text("helm-4", "default"), text)
    if request.config.getoption("--rewrite-golden", default=False):
        golden_path(name).write_text(text)
    assert text == golden_path(name).read_text()


@pytest.mark.ci_cases(7)
@pytest.mark.parametrize("name", SETS)
def test_both_helms_render_the_same_objects(name: str) -> None:
    older, newer = HELMS
    assert golden_text(older, name) == golden_text(newer, name)


def test_every_golden_file_has_a_value_set() -> None:
    assert set((SUITE / "golden").iterdir()) == set(map(golden_path, SETS))


@pytest.mark.parametrize("version", KUBERNETES)
@pytest.mark.parametrize("name", SETS)
def test_objects_match_the_kubernetes_schemas(name: str, version: str) -> None:
    """Validation is strict, because the API server would silently drop a misspelled field."""
    assert schema_errors(rendered("helm-4", name), version) == []


@pytest.mark.parametrize("name", SETS)
def test_agent_accepts_the_rendered_configuration(name: str, tmp_path: Path) -> None:
    """Load a pod's flags and files with the agent's own configuration loader."""
    objects = rendered("helm-4", name)
    stateful = voters(objects)
    config = agent_config(objects, stateful, f"{stateful['metadata']['name']}-0", tmp_path)
    spec = stateful["spec"]["template"]["spec"]["containers"][0]
    ports = {port["name"]: port["containerPort"] for port in spec["ports"]}
    assert (config.http_port, config.peer_port) == (ports["http"], ports["raft"])
    assert config.data_dir in {mount["mountPath"] for mount in spec["volumeMounts"]}
    assert config.advertise.startswith(
        f"{config.node_name}.{stateful['spec']['serviceName']}.default.svc."
    )
    assert config.join_srv.startswith(f"_raft._tcp.{stateful['spec']['serviceName']}.default.svc.")
    assert not config.read_replica
    mounted = [mount["mountPath"] for mount in spec["volumeMounts"]]
    for path in (config.tls_cert_file, config.tls_ca_file, config.peer_secret_file):
        assert not path or str(Path(path).parent) in mounted
    if config.kubernetes_statefulset:
        assert config.kubernetes_statefulset == stateful["metadata"]["name"]
        assert config.kubernetes_credentials in mounted
    values = yaml.safe_load(values_of(name))
    expected = stateful["spec"]["replicas"] if values.get("bootstrap", True) else 0
    assert config.bootstrap_expect == expected
    # A pod beyond the chart's replica count never bootstraps.
    stranger = f"{stateful['metadata']['name']}-{stateful['spec']['replicas']}"
    assert agent_config(objects, stateful, stranger, tmp_path).bootstrap_expect == 0
    # A pod killed during the leadership transfer would cause an election.
    grace = stateful["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]
    removal = config.removal_timeout_s if config.kubernetes_statefulset else 0
    assert config.shutdown_s + max(removal, config.majority_wait_s) < grace


@pytest.mark.parametrize("name", ["readers", "readers-scaled"])
def test_read_replicas_join_the_voters_and_never_bootstrap(name: str, tmp_path: Path) -> None:
    """A read replica that took part in bootstrapping would count toward ``bootstrap_expect``."""
    objects = rendered("helm-4", name)
    stateful = the(objects, "StatefulSet", "kvnode-read")
    config = agent_config(objects, stateful, "kvnode-read-0", tmp_path)
    assert config.read_replica
    assert config.bootstrap_expect == 0
    assert config.join_srv.startswith(f"_raft._tcp.{voters(objects)['spec']['serviceName']}.")
    assert config.advertise.startswith(f"kvnode-read-0.{stateful['spec']['serviceName']}.")
    assert config.kubernetes_statefulset == "kvnode-read"
    client = the(objects, "Service", "kvnode")["spec"]["selector"].items()
    labels = stateful["spec"]["template"]["metadata"]["labels"]
    assert not client <= labels.items(), "the voters' Service selects read replicas"
    scaler = [o for o in objects if o["kind"] == "HorizontalPodAutoscaler"]
    assert ("replicas" in stateful["spec"]) is not bool(scaler), "exactly one must set the count"


@pytest.mark.parametrize("name", SETS)
def test_certificate_covers_all_service_and_pod_names(name: str) -> None:
    """Peers connect through the headless Services' names, and clients through the client Services'."""
    objects = rendered("helm-4", name)
    names = []
    for o in objects:
        if o["kind"] == "Certificate":
            names = o["spec"]["dnsNames"]
        elif o["kind"] == "Job" and o["metadata"]["name"] == "kvnode-secrets":
            container = o["spec"]["template"]["spec"]["containers"][0]
            arguments = expanded(container, POD_NAMESPACE="default")
            names = [word[11:] for word in arguments if word.startswith("--tls-name=")]
    if not names:
        return
    for o in objects:
        if o["kind"] == "StatefulSet":
            assert f"*.{o['spec']['serviceName']}.default.svc.cluster.local" in names
        elif o["kind"] == "Service" and o["spec"].get("clusterIP") != "None":
            assert {o["metadata"]["name"], f"{o['metadata']['name']}.default.svc"} <= set(names)


@pytest.mark.parametrize("name", SETS)
def test_roles_grant_least_privilege(name: str) -> None:
    """Rules name their resources, except for creating Secrets, patching pods and reading a release's past."""
    objects = rendered("helm-4", name)
    for role in (o for o in objects if o["kind"] == "Role"):
        for rule in role["rules"]:
            assert "*" not in rule["verbs"] + rule["resources"] + rule["apiGroups"]
            assert (
                "resourceNames" in rule
                or rule["verbs"] == ["create"]
                or (*rule["resources"], *rule["verbs"])
                in {
                    ("pods", "patch"),
                    ("controllerrevisions", "list"),
                    ("persistentvolumeclaims", "get"),
                }
            )
    scale_roles = [o for o in objects if o["kind"] == "Role" and o["metadata"]["name"] == "kvnode"]
    if name == "by-hand":
        assert not scale_roles
    for o in objects:
        if o["kind"] == "StatefulSet" and scale_roles:
            assert any(
                o["metadata"]["name"] in r.get("resourceNames", []) for r in scale_roles[0]["rules"]
            )


@pytest.mark.parametrize("name", SETS)
def test_selectors_find_the_pods(name: str) -> None:
    objects = rendered("helm-4", name)
    stateful = [o for o in objects if o["kind"] == "StatefulSet"]
    pods = {o["metadata"]["name"]: o["spec"]["template"]["metadata"]["labels"] for o in stateful}
    selectors = {
        (o["kind"], o["metadata"]["name"]): o["spec"]["selector"]
        for o in objects
        if o["kind"] in {"PodDisruptionBudget", "StatefulSet"}
    }
    selectors |= {
        ("Service", o["metadata"]["name"]): {"matchLabels": o["spec"]["selector"]}
        for o in objects
        if o["kind"] == "Service"
    }
    assert len(selectors) >= 3
    for (kind, owner), selector in selectors.items():
        assert selector["matchLabels"]
        # A pod has this label only while it is the leader.
        worn = {"kvnode/leader": "true"} if owner.endswith("-leader") else {}
        chosen = [pod for pod, labels in pods.items() if matches(selector, labels | worn)]
        reads = [name for name in pods if name.endswith("-read")] if "-read" in owner else []
        assert chosen == (reads or [voters(objects)["metadata"]["name"]]), (kind, owner)
    for monitor in (o for o in objects if o["kind"] == "PodMonitor"):
        assert all(matches(monitor["spec"]["selector"], labels) for labels in pods.values())
    for monitor in (o for o in objects if o["kind"] == "ServiceMonitor"):
        chosen = [
            o["metadata"]["name"]
            for o in objects
            if o["kind"] == "Service"
            and matches(monitor["spec"]["selector"], o["metadata"]["labels"])
        ]
        assert sorted(chosen) == sorted(o["spec"]["serviceName"] for o in stateful), "each pod once"


def matches(selector: Object, labels: Object) -> bool:
    """Return whether a LabelSelector matches the labels."""
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        expression["operator"] == "In" and labels.get(expression["key"]) in expression["values"]
        for expression in selector.get("matchExpressions", [])
    )


@pytest.mark.parametrize("name", SETS)
def test_pods_are_restricted(name: str) -> None:
    """Pods meet the "restricted" standard and get no automounted token or Service variables."""
    for owner, spec in pod_specs(rendered("helm-4", name)):
        assert spec["automountServiceAccountToken"] is False, owner
        assert spec["enableServiceLinks"] is False, owner
        if name in FOREIGN_SECURITY:
            continue
        assert spec["securityContext"]["runAsNonRoot"] is True, owner
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, owner
        for container in spec["containers"]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }, owner


@pytest.mark.parametrize("name", SETS)
def test_disruption_budget_never_blocks_all_drains(name: str) -> None:
    for budget in (o for o in rendered("helm-4", name) if o["kind"] == "PodDisruptionBudget"):
        assert "minAvailable" not in budget["spec"]
        assert str(budget["spec"]["maxUnavailable"]).rstrip("%") not in {"0", ""}


# -- upgrades ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "more"),
    [
        ("replicas: 3", []),
        ("extraEnv: [{name: POD_NAMESPACE, value: default}]", []),
        ("leaderService: {enabled: true}", ["kvnode-leader.default"]),
        ("readReplicas: {enabled: true}", ["kvnode-read"]),
        ("ingress: {enabled: true, hosts: ['{{ .Release.Name }}.example']}", ["kvnode.example"]),
        ("ingress: {enabled: true, hosts: ['*.example']}", OUTSIDE),
        ("httpRoute: {enabled: true, parentRefs: [{name: a}], hostnames: [kvnode.example]}", OUTSIDE[:1]),
        ("httpRoute: {enabled: true, parentRefs: [{name: a}]}", OUTSIDE),
        ("openshift: {route: {enabled: true}}", OUTSIDE),
        ("service: {type: NodePort}", OUTSIDE),
        ("extraClusterHosts: ['{{ .Release.Name }}.example']", ["kvnode.example"]),
        ("extraClusterHosts: ['*']", OUTSIDE),
        ("extraClusterHosts: ['localhost:8500']", ["localhost"]),
        ("extraClusterHosts: ['localhost:8501']", []),
    ],
)  # fmt: skip
def test_addresses_that_lead_to_any_pod_name_the_cluster(
    values: str, more: list[str], tmp_path: Path
) -> None:
    objects = render("helm-4", values)
    config = agent_config(objects, voters(objects), "kvnode-0", tmp_path)
    hosts = ClusterHosts(config.cluster_hosts, [config.node_name])
    services = ["kvnode", "kvnode.default.svc", "kvnode-headless.default.svc.cluster.local"]
    for host in (*services, *OUTSIDE, "kvnode-0.kvnode-headless", "localhost", "127.0.0.1"):
        assert hosts.includes(f"{host}:8500") == (host in services + more), host


@pytest.mark.parametrize("hosts", [[], ["kv.example"]])
def test_users_cluster_hosts_replace_the_charts(hosts: list[str], tmp_path: Path) -> None:
    variable = {"name": "KVNODE_CLUSTER_HOSTS", "value": ",".join(hosts)}
    for values in ({"settings": {"cluster_hosts": hosts}}, {"extraEnv": [variable]}):
        objects = render("helm-4", values)
        config = agent_config(objects, voters(objects), "kvnode-0", tmp_path)
        assert config.cluster_hosts == tuple(hosts)


def test_extra_cluster_hosts_extend_the_users_list(tmp_path: Path) -> None:
    objects = render("helm-4", "{settings: {cluster_hosts: [a]}, extraClusterHosts: [b]}")
    assert agent_config(objects, voters(objects), "kvnode-0", tmp_path).cluster_hosts == ("a", "b")


def test_one_value_lets_health_checks_reach_only_pods() -> None:
    blocking, allowing = (
        the(render("helm-4", values), "NetworkPolicy", "kvnode")["spec"]["egress"]
        for values in ("networkPolicy: {allowHealthChecks: false}", "replicas: 3")
    )
    assert allowing == [*blocking, {"to": [{"namespaceSelector": {}}]}]


def test_scaling_up_restarts_no_pods() -> None:
    """``bootstrap_expect`` is in the ConfigMap, not in the pod template."""
    three, five = render("helm-4"), render("helm-4", {"replicas": 5})
    before, after = the(three, "StatefulSet"), the(five, "StatefulSet")
    assert before["spec"].pop("replicas") == 3
    assert after["spec"].pop("replicas") == 5
    assert before == after
    data = the(five, "ConfigMap", "kvnode-bootstrap")["data"]
    assert data == {f"kvnode-{n}.toml": "bootstrap_expect = 5\n" for n in range(5)}


def test_a_changed_setting_restarts_the_pods() -> None:
    one = render("helm-4", {"settings": {"log_level": "debug"}})
    other = render("helm-4", {"settings": {"log_level": "info"}})
    templates = [the(o, "StatefulSet")["spec"]["template"] for o in (one, other)]
    assert templates[0]["metadata"] != templates[1]["metadata"]
    assert templates[0]["spec"] == templates[1]["spec"]


def test_immutable_fields_contain_only_stable_labels() -> None:
    """Selectors and claim templates must not include the version, the chart or ``commonLabels``."""
    spec = the(render("helm-4", {"commonLabels": {"team": "a"}}), "StatefulSet")["spec"]
    fixed = {
        "app.kubernetes.io/name": "kvnode",
        "app.kubernetes.io/instance": "kvnode",
        "app.kubernetes.io/component": "server",
    }
    assert spec["selector"]["matchLabels"] == fixed
    assert spec["volumeClaimTemplates"][0]["metadata"]["labels"] == fixed


def test_a_constraint_with_a_selector_changes_no_other_selector() -> None:
    """The claims' labels must not change either, because Kubernetes would reject the upgrade."""
    constraint = {
        "maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"team": "stores"}},
    }  # fmt: skip
    values = {"readReplicas": {"enabled": True}}
    objects = render("helm-4", {**values, "topologySpreadConstraints": [constraint]})
    for o in objects:
        if o["kind"] == "StatefulSet":
            assert o["spec"]["template"]["spec"]["topologySpreadConstraints"].pop() == constraint
    assert objects == render("helm-4", values)


def test_new_chart_version_restarts_no_pods() -> None:
    """Pod labels include neither the chart version nor the application version."""
    template = the(render("helm-4"), "StatefulSet")["spec"]["template"]
    assert not [key for key in template["metadata"]["labels"] if "chart" in key or "version" in key]
    assert __version__ not in json.dumps(template["metadata"])


def test_names_stay_within_what_kubernetes_allows() -> None:
    """A pod's revision label adds 11 characters to the StatefulSet's name and is limited to 63."""
    objects = render("helm-4", release="r" * 53)
    name = the(objects, "StatefulSet")["metadata"]["name"]
    assert len(name) + 11 <= 63
    assert all(len(o["metadata"]["name"]) <= 63 for o in objects)


def test_the_longest_name_keeps_its_peer_secret() -> None:
    """Chart 0.1.0 did not truncate Secret names, which may exceed 63 characters."""
    objects = render("helm-4", {"peerSecret": {"generate": True}}, release="r" * 53)
    volumes = the(objects, "StatefulSet")["spec"]["template"]["spec"]["volumes"]
    assert f"{'r' * 52}-peer-secret" in [v.get("secret", {}).get("secretName") for v in volumes]


def test_two_releases_in_a_namespace_do_not_conflict() -> None:
    one, other = render("helm-4", release="one"), render("helm-4", release="two")
    names = [{(o["kind"], o["metadata"]["name"]) for o in objects} for objects in (one, other)]
    assert not names[0] & names[1]
    selectors = [the(o, "StatefulSet")["spec"]["selector"]["matchLabels"] for o in (one, other)]
    assert selectors[0] != selectors[1]


def test_jobs_values_apply_to_every_job() -> None:
    """This includes ``helm test``. Quotas require limits, and meshes and policies rely on labels."""
    for o in rendered("helm-4", "jobs"):
        pod = o["spec"]["jobTemplate"]["spec"]["template"] if o["kind"] == "CronJob" else o
        pod = o["spec"]["template"] if o["kind"] == "Job" else pod
        if o["kind"] not in {"Job", "CronJob", "Pod"}:
            continue
        assert o["metadata"]["labels"]["team"] == "stores"
        assert (
            pod["metadata"]["labels"].items()
            >= {"cost": "7", "sidecar.istio.io/inject": "true"}.items()
        )
        assert pod["metadata"]["annotations"]["example.com/why"] == "backup"
        spec = pod["spec"]
        assert (spec["priorityClassName"], spec["nodeSelector"]) == ("batch", {"pool": "batch"})
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            assert container["resources"]["limits"].keys() == {"cpu", "memory"}, container["name"]


@pytest.mark.parametrize("name", SETS)
def test_every_job_has_a_network_policy_for_egress(name: str) -> None:
    """A hook that runs before the release's objects exist needs a policy with the same hook events."""
    objects = rendered("helm-4", name)
    policies = [o for o in objects if o["kind"] == "NetworkPolicy" and "egress" in o["spec"]]
    if not yaml.safe_load(values_of(name)).get("networkPolicy", {}).get("enabled", True):
        assert not policies
        return
    for o in (o for o in objects if o["kind"] in {"Job", "CronJob", "Pod"}):
        job = o["spec"]["jobTemplate"] if o["kind"] == "CronJob" else o
        labels = (job if o["kind"] == "Pod" else job["spec"]["template"])["metadata"]["labels"]
        events = set(hook_of(o).split(",")) - {"pre-rollback"}  # a rollback finds the objects
        early = any(event.startswith("pre-") for event in events)
        assert any(
            matches(policy["spec"]["podSelector"], labels)
            and (
                early and events <= set(hook_of(policy).split(","))
                if hook_of(policy)
                else not early
            )
            for policy in policies
        ), o["metadata"]["name"]


def hook_of(o: Object) -> str:
    return str((o["metadata"].get("annotations") or {}).get("helm.sh/hook", ""))


def test_permission_to_create_secrets_ends_with_the_hook() -> None:
    """``helm uninstall`` does not delete hook resources, so they must delete themselves."""
    for role in (o for o in rendered("helm-4", "jobs") if o["kind"] == "Role"):
        creates = any(
            "create" in rule["verbs"] and "secrets" in rule["resources"] for rule in role["rules"]
        )
        policy = (role["metadata"].get("annotations") or {}).get("helm.sh/hook-delete-policy", "")
        assert not creates or "hook-succeeded" in policy


def test_backup_claim_is_mounted_immediately() -> None:
    """``--wait`` needs the claim bound. The Job is immutable, so its name changes with its spec."""
    names = set()
    for tag in ("1", "2"):
        objects = render("helm-4", {"backup": {"enabled": True}, "image": {"tag": tag}})
        job = the([o for o in objects if not hook_of(o)], "Job")
        names.add(job["metadata"]["name"])
        volume = job["spec"]["template"]["spec"]["volumes"][0]
        assert volume["persistentVolumeClaim"]["claimName"] == "kvnode-backup"
    assert len(names) == 2
    objects = render("helm-4", {"backup": {"enabled": True, "existingClaim": "nfs"}})
    assert not [o for o in objects if o["kind"] == "Job" and not hook_of(o)]


@pytest.mark.parametrize("mode", ["perPod", "shared"])
def test_documented_cleanup_deletes_data_claims_but_not_the_backup_claim(mode: str) -> None:
    guide = (ROOT / "docs" / "operations" / "kubernetes.md").read_text()
    (flag,) = re.findall(r"delete pvc -l (\S+)", guide)
    selector = {"matchLabels": dict(pair.split("=") for pair in flag.split(","))}
    values = {"backup": {"enabled": True}, "persistence": {"mode": mode}}
    objects = render("helm-4", values, release="kv")
    claims = [o for o in objects if o["kind"] == "PersistentVolumeClaim"]
    claims += voters(objects)["spec"].get("volumeClaimTemplates", [])
    deleted = {c["metadata"]["name"]: matches(selector, c["metadata"]["labels"]) for c in claims}
    data = "data" if mode == "perPod" else "kv-kvnode-data"
    assert deleted == {data: True, "kv-kvnode-backup": False}


def left_after_backup(folder: Path, files: Iterable[str], **settings: str) -> set[str]:
    """Run the backup script with ``files`` in the claim, and return the files present afterwards."""
    program = folder / "kvnode"
    program.write_text('#!/bin/sh\n[ "$2" = inspect ] && echo "$SUMMARY" || touch "$3"\n')
    program.chmod(0o755)
    claim = folder / "backup"
    claim.mkdir()
    for file in files:
        (claim / file).touch()
    script = (CHART / "files" / "backup.sh").read_text().replace("/backup", str(claim))
    env = {"PATH": f"{folder}:/usr/bin:/bin", "NAME": "kv", "NAMESPACE": "a", **settings}
    subprocess.run(["sh", "-euc", script], env=env, check=True, capture_output=True)
    return {file.name for file in claim.iterdir()}


def test_backups_of_other_releases_in_the_claim_are_left_alone(tmp_path: Path) -> None:
    """One release's name may be a prefix of another's. The new snapshot is always retained."""
    others = {f"kv-b-2026010{day}T021700Z.snap" for day in (1, 2, 3)}
    others |= {"kv-20260101T021700Z.ab.snap", "kv-20260101T021700Z.ab.snap.part"}
    own = {"kv-20260101T021700Z.a.snap", "kv-29990101T021700Z.a.snap"}
    own.add("kv-20260102T021700Z.a.snap.part")
    left = left_after_backup(tmp_path, others | own, KEEP="1")
    assert left > others
    (new,) = left - others
    assert not new.startswith(("kv-20260101", "kv-2999"))


def test_old_backups_in_the_claim_are_deleted_by_their_age(tmp_path: Path) -> None:
    now = time.time()
    names = [
        time.strftime("kv-%Y%m%dT%H%M%SZ.a.snap", time.gmtime(now - 86_400 * age)) for age in (9, 1)
    ]
    left = sorted(left_after_backup(tmp_path, names, KEEP="0", KEEP_DAYS="2"))
    assert (len(left), left[0]) == (2, names[1])


@pytest.mark.parametrize("summary", ["ID       2-9-1579478400000", '  "id": "2-9-1579478400000",'])
def test_backup_job_with_a_fast_clock_keeps_recent_backups(summary: str, tmp_path: Path) -> None:
    """The cluster's time is January 20, 2020. The summary of an encrypted snapshot is JSON."""
    names = {"kv-20200101T000000Z.a.snap", "kv-20200119T000000Z.a.snap"}
    left = left_after_backup(tmp_path, names, KEEP="0", KEEP_DAYS="2", SUMMARY=summary)
    assert left & names == {max(names)}


def snapshots(short: str) -> str:
    """Expand ``1 2.a`` to the names of a 0.2.0 snapshot of day 1, and one of day 2 from namespace a."""
    return " ".join(f"kv-2020010{each[0]}T000000Z{each[1:]}.snap" for each in short.split())


@pytest.mark.parametrize(
    ("before", "after"), [("1", "1"), ("1 2.a", ""), ("1 2.b 3.a", "1 2.b"), ("1 2.a 3", "1 3")]
)
def test_snapshots_without_a_namespace_expire_unless_they_may_be_another_releases(
    before: str, after: str, tmp_path: Path
) -> None:
    *left, _ = sorted(left_after_backup(tmp_path, snapshots(before).split(), KEEP="1"))
    assert left == snapshots(after).split()


SHARED = "kv-20260102T000000Z.snap kv-20260103T000000Z.snap kv-b-20260101T000000Z.snap"


@pytest.mark.parametrize(
    ("files", "source", "expected"),
    [
        (SHARED, "", "several clusters: kv kv-b;"),
        (SHARED, "kv", "restore kv-20260103T000000Z.snap"),
        (SHARED, "kv-b", "restore kv-b-20260101T000000Z.snap"),
        (SHARED, "other", "no snapshot of other"),
        (f"before.snap {snapshots('1 2.a')} manual.snap", "", f"restore {snapshots('2.a')}"),
        ("consul-9.snap consul-10.snap consul-11.snap.part", "", "restore consul-10.snap"),
        (snapshots("1 2.a 3.a"), "", f"restore {snapshots('3.a')}"),
        (snapshots("1 2.a"), "kv", f"restore {snapshots('2.a')}"),
        (snapshots("1.a 2.b"), "", "several clusters: kv.a kv.b;"),
        (snapshots("1.a 2.b"), "kv", "several clusters: kv.a kv.b;"),
        (snapshots("1.a 2 3.a 4.ab"), "kv.a", f"restore {snapshots('3.a')}"),
        (snapshots("1.a 2 3.a"), "", "several clusters: kv kv.a;"),
        (snapshots("1.a 2"), "", "several clusters: kv kv.a;"),
        (snapshots("1.a 2"), "kv.a", "has no namespace in its name"),
        (snapshots("1 2.b"), "kv.a", "has no namespace in its name"),
        ("notes.txt", "", "has no snapshot; it contains: notes.txt"),
    ],
)
def test_restore_takes_the_newest_snapshot_of_one_cluster(
    files: str, source: str, expected: str, tmp_path: Path
) -> None:
    program = tmp_path / "kvnode"
    program.write_text('#!/bin/sh\n[ $1 = kv ] && echo 0 || echo "$2 ${4##*/}"\n')
    program.chmod(0o755)
    claim = tmp_path / "backup"
    claim.mkdir()
    for file in files.split():
        (claim / file).touch()
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "SNAPSHOT": str(claim), "SOURCE": source}
    command = ["sh", "-eu", str(CHART / "files" / "restore.sh")]
    done = subprocess.run(command, env=env, check=False, capture_output=True, text=True)
    assert expected in done.stdout + done.stderr
    assert (done.returncode == 0) == expected.startswith("restore")


def test_acl_job_prunes_and_restore_job_passes_its_timeout(tmp_path: Path) -> None:
    program = tmp_path / "kvnode"
    program.write_text('#!/bin/sh\ncase "$*" in kv*) echo 0 ;; *) echo "$*" ;; esac\n')
    program.chmod(0o755)
    values = "{acl: {enabled: true}, restore: {enabled: true, existingClaim: a}}"
    pods = dict(pod_specs(render("helm-4", values)))
    env = {"PATH": f"{tmp_path}:/usr/bin:/bin", "SNAPSHOT": "a.snap", "TIMEOUT": "9"}
    output = ""
    for job in ("acl", "restore"):
        command = pods[f"Job/kvnode-{job}"]["containers"][0]["command"]
        output += subprocess.run(
            command, env=env, check=True, capture_output=True, text=True
        ).stdout
    assert output.splitlines() == [
        (
            "kubernetes apply-application-policy --policy=kvnode-applications-managed-by-helm "
            "--file=/etc/kvnode/access/application-policy.json"
        ),
        (
            "acl apply --owner=helm/applications --force --prune --keep-restored "
            "/etc/kvnode/access/applications.json"
        ),
        "acl apply --owner=helm --force --prune --keep-restored /etc/kvnode/access/access.json",
        "snapshot inspect --timeout 9 a.snap",
        "snapshot restore --timeout 9 --once a.snap",
    ]


@pytest.mark.parametrize(
    ("command_code", "allows_skipped", "job_code", "attempts"),
    [(3, False, 3, 1), (3, True, 0, 1), (1, True, 1, 5)],
)
def test_restore_job_retries_failures_but_not_skipped_records(
    command_code: int, allows_skipped: bool, job_code: int, attempts: int, tmp_path: Path
) -> None:
    kvnode = f'case "$*" in kv*) echo 0 ;; *--once*) echo attempt; exit {command_code} ;; esac'
    for name, script in (("kvnode", kvnode), ("sleep", "")):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    values = {"enabled": True, "existingClaim": "a", "file": "b", "allowSkipped": allows_skipped}
    objects = render("helm-4", {"acl": {"enabled": True}, "restore": values})
    job = the(objects, "Job", "kvnode-restore")
    (container,) = job["spec"]["template"]["spec"]["containers"]
    env = environment(container) | {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    done = subprocess.run(container["command"], env=env, check=False, capture_output=True)
    assert (done.returncode, done.stdout.count(b"attempt")) == (job_code, attempts)
    (rule,) = job["spec"]["podFailurePolicy"]["rules"]
    assert (rule["action"], rule["onExitCodes"]["values"]) == ("FailJob", [3])
    assert job["metadata"]["annotations"]["helm.sh/hook-delete-policy"] == "before-hook-creation"


def test_job_extras_reach_every_job_but_a_check_of_only_the_level() -> None:
    """That check runs even if the objects that the extras refer to may not exist yet."""
    mount = {"name": "ca", "mountPath": "/ca"}
    jobs = {
        "extraEnv": [{"name": "HTTPS_PROXY", "value": "proxy:3128"}],
        "extraEnvFrom": [{"secretRef": {"name": "more"}}],
        "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
        "extraVolumeMounts": [mount],
    }
    values = yaml.safe_load(values_of("production")) | {
        "jobs": jobs,
        "backup": {"enabled": True, "existingClaim": "nfs", "upload": {"image": "rclone"}},
        "restore": {"enabled": True, "existingClaim": "nfs"},
        "membership": {"preUpgradeHook": True},
        "loadTest": {"enabled": True},
    }
    pods = dict(pod_specs(render("helm-4", values)))
    del pods["StatefulSet/kvnode"]
    only_level = dict(pod_specs(render("helm-4", values | {"versionCheck": {"enabled": False}})))
    check = json.dumps(only_level["Job/kvnode-upgrade-check"])
    assert not re.search('HTTPS_PROXY|envFrom|"/ca"|configMap', check)
    assert len(pods) == 11
    for owner, spec in pods.items():
        assert spec["volumes"][-1:] == jobs["extraVolumes"], owner
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            assert container["env"][-1:] == jobs["extraEnv"], owner
            assert container["envFrom"] == jobs["extraEnvFrom"], owner
            assert container["volumeMounts"][-1] == mount, owner


@pytest.mark.parametrize("path", ["/scratch", "/tmp/"])
def test_users_volume_named_tmp_is_mounted_only_where_they_mount_it(path: str) -> None:
    values = {
        "extraVolumes": [{"name": "tmp", "secret": {"secretName": "a"}}],
        "extraVolumeMounts": [{"name": "tmp", "mountPath": path}],
    }
    spec = voters(render("helm-4", values))["spec"]["template"]["spec"]
    mounts = spec["containers"][0]["volumeMounts"]
    assert [mount["mountPath"] for mount in mounts if mount["name"] == "tmp"] == [path]
    assert sum(mount["mountPath"].startswith("/tmp") for mount in mounts) == 1
    assert any("emptyDir" in volume for volume in spec["volumes"]) == (path == "/scratch")


def test_charts_policies_yield_to_the_users() -> None:
    own = [{"Name": name, "Rules": ""} for name in ("kvnode-dns", "kvnode-jobs")]
    values = {"acl": {"enabled": True, "policies": own}, "dnsService": {"enabled": True}}
    data = the(render("helm-4", values), "ConfigMap", "kvnode-acl")["data"]
    document = json.loads(data["access.json"])
    assert [p for p in document["Policies"] if p["Name"] in ("kvnode-dns", "kvnode-jobs")] == own
    assert [{"Name": "kvnode-dns"}] not in [token["Policies"] for token in document["Tokens"]]


def test_helm_test_can_print_its_logs() -> None:
    """``helm test --logs`` reads the log of every test hook after the test."""
    hooks = {
        o["kind"]: annotations["helm.sh/hook-delete-policy"]
        for o in render("helm-4")
        if (annotations := o["metadata"].get("annotations", {})).get("helm.sh/hook") == "test"
    }
    assert hooks == {"Pod": "before-hook-creation"}


def test_backups_to_s3_need_no_claim() -> None:
    values = {
        "backup": {"enabled": True, "s3": {"url": "s3://b/kv/", "existingSecret": "aws"}},
        "restore": {"enabled": True, "s3Url": "s3://b/kv/"},
    }
    objects = render("helm-4", values)
    assert not [o for o in objects if o["kind"] == "PersistentVolumeClaim"]
    backup = the(objects, "CronJob", "kvnode-backup")["spec"]["jobTemplate"]["spec"]["template"][
        "spec"
    ]
    restore = the(objects, "Job", "kvnode-restore")["spec"]["template"]["spec"]
    for pod in (backup, restore):
        assert [volume["name"] for volume in pod["volumes"]] == ["kvnode-tmp"]
        env = {entry["name"]: entry for entry in pod["containers"][0]["env"]}
        assert env["AWS_SECRET_ACCESS_KEY"]["valueFrom"]["secretKeyRef"]["name"] == "aws"
        assert "AWS_ENDPOINT_URL" not in env
    assert {"name": "SNAPSHOT", "value": "s3://b/kv/"} in restore["containers"][0]["env"]
    values["backup"]["s3"] = {"url": "s3://b/kv/", "serviceAccountName": "saver"}
    pod = the(render("helm-4", values), "CronJob", "kvnode-backup")["spec"]["jobTemplate"]["spec"][
        "template"
    ]
    assert pod["spec"]["serviceAccountName"] == "saver"


def test_cleared_backup_resources_are_not_inherited_from_jobs() -> None:
    """``null`` removes a default, and ``jobs.resources`` must not restore it."""
    values = "backup: {enabled: true, resources: {requests: {memory: 1Gi}, limits: {memory: null}}}"
    job = the(render("helm-4", values), "CronJob", "kvnode-backup")["spec"]["jobTemplate"]["spec"][
        "template"
    ]
    assert job["spec"]["containers"][0]["resources"]["limits"] == {}


def test_memory_may_be_a_number_of_bytes() -> None:
    """Helm passes the number to the templates as 1.073741824e+09."""
    resources = {"requests": {"memory": 268435456}, "limits": {"memory": 1073741824}}
    pod = the(render("helm-4", {"resources": resources}), "StatefulSet")["spec"]["template"]
    assert pod["spec"]["containers"][0]["resources"]["limits"] == resources["limits"]


def test_load_balancer_gets_no_https_app_protocol() -> None:
    """Azure would probe ``/`` and treat the redirect to the web UI as a failure."""
    for kind, protocol in {"ClusterIP": "https", "LoadBalancer": None}.items():
        values = {"tls": {"enabled": True}, "service": {"type": kind}}
        port = the(render("helm-4", values), "Service", "kvnode")["spec"]["ports"][0]
        assert port.get("appProtocol") == protocol


def test_a_shared_claim_has_a_folder_for_each_pod() -> None:
    objects = rendered("helm-4", "shared-made")
    stateful = the(objects, "StatefulSet")["spec"]
    assert "volumeClaimTemplates" not in stateful
    mounts = stateful["template"]["spec"]["containers"][0]["volumeMounts"]
    assert {"name": "data", "mountPath": "/data", "subPathExpr": "$(POD_NAME)"} in mounts
    claim = the(objects, "PersistentVolumeClaim")
    assert claim["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
    assert claim["spec"]["accessModes"] == ["ReadWriteMany"]
    assert not [
        o for o in rendered("helm-4", "shared-claim") if o["kind"] == "PersistentVolumeClaim"
    ]


# -- rejected values --------------------------------------------------------------------------------

REJECTED = {
    "a misspelt value": ("replica: 3", "replica"),
    "a misspelt value inside": ("persistence: {perPod: {sise: 1Gi}}", "sise"),
    "a Secret without a name": ("tls: {enabled: true, source: existingSecret}", "existingSecret"),
    "an Issuer without a name": ("tls: {enabled: true, source: certManager}", "issuerRef"),
    "an unknown source of certificates": ("tls: {enabled: true, source: vault}", "source"),
    "a backup without a destination": ("backup: {enabled: true, size: ''}", "backup"),
    "S3 without credentials": (
        "backup: {enabled: true, s3: {url: s3://b/kv/}}",
        "existingSecret",
    ),
    "a bucket without a folder": ("backup: {enabled: true, s3: {url: s3://b}}", "url"),
    "an upload without a claim": (
        "backup: {enabled: true, upload: {image: rclone}, s3: {url: s3://b/kv/, existingSecret: aws}}",
        "upload",
    ),
    "a private key as a recipient": (
        "backup: {encryption: {recipients: [AGE-SECRET-KEY-1QQQ]}}",
        "recipients",
    ),
    "an invalid schedule": ("backup: {schedule: daily}", "schedule"),
    "a partial wildcard as a cluster host": ("extraClusterHosts: ['*.a']", "extraClusterHosts"),
    "extra cluster hosts that a flag overrides": (
        "{extraClusterHosts: [a], extraArgs: [--cluster-hosts=b]}",
        "extraClusterHosts",
    ),
    "a restore without a source": ("restore: {enabled: true}", "restore"),
    "a source of a single snapshot": (
        "restore: {enabled: true, s3Url: 's3://b/kv/one', source: kv.a}",
        "restore.source",
    ),
    "a snapshot outside the claim": ("restore: {file: ../a.snap}", "file"),
    "a leader Service without a service account": (
        "{leaderService: {enabled: true}, serviceAccount: {create: false}}",
        "leaderService",
    ),
    "a reader that votes": ("readReplicas: {voting: true}", "voting"),
    "too many pods": ("replicas: 100", "replicas"),
    "replicas as a string": ("replicas: three", "replicas"),
    "a budget of 0": ("podDisruptionBudget: {maxUnavailable: 0}", "maxUnavailable"),
    "a budget of 0%": ("podDisruptionBudget: {maxUnavailable: 0%}", "maxUnavailable"),
    "a size without a number": ("persistence: {perPod: {size: big}}", "size"),
    "an unknown mode of storage": ("persistence: {mode: nfs}", "mode"),
    "one folder for all pods": ("persistence: {shared: {subPathExpr: data}}", "subPathExpr"),
    "a folder outside the claim": (
        "persistence: {shared: {subPathExpr: ../$(POD_NAME)}}",
        "subPathExpr",
    ),
    "a port out of range": ("ports: {raft: 70000}", "raft"),
    "a setting that the agent does not know": ("settings: {colour: blue}", "colour"),
    "a setting that the chart manages": ("settings: {node_name: a}", "node_name"),
    "a setting out of range": ("settings: {value_bytes_max: 999999999}", "value_bytes_max"),
    "a flag that the chart manages": ("extraArgs: [--data-dir=/tmp]", "extraArgs"),
    "a name that is too long": ("fullnameOverride: " + "a" * 53, "fullnameOverride"),
    "a tag in the repository": ("image: {repository: 'kvnode:1'}", "repository"),
    "a truncated digest": ("image: {digest: 'sha256:00'}", "digest"),
    "an unknown policy": ("podDisruptionBudget: {unhealthyPodEvictionPolicy: Never}", "Policy"),
    "pods that are scraped twice": (
        "metrics: {serviceMonitor: {enabled: true}, podMonitor: {enabled: true}}",
        "twice",
    ),
    "a grace period that is too short": (
        "terminationGracePeriodSeconds: 20",
        "terminationGracePeriodSeconds",
    ),
    "a shutdown_s above the grace period": (
        "settings: {shutdown_s: 1m}",
        "terminationGracePeriodSeconds",
    ),
    "a majority_wait_s that does not fit in the grace period": (
        "settings: {majority_wait_s: 40s}",
        "majority_wait_s",
    ),
    "the same port for HTTP and Raft": ("ports: {http: 8300}", "8300"),
    "a node port on a ClusterIP Service": ("service: {nodePort: 30850}", "service.nodePort"),
    "source ranges on a NodePort Service": (
        "leaderService: {enabled: true, type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8]}",
        "leaderService.loadBalancerSourceRanges",
    ),
    "two IP families on a single-stack Service": (
        "service: {ipFamilies: [IPv4, IPv6]}",
        "service.ipFamilyPolicy",
    ),
    "an invalid memory unit": ("resources: {limits: {memory: 1gb}}", "memory"),
    "a request above its limit": ("resources: {requests: {memory: 2Gi}}", "above its limit"),
    "an invalid label": ("podLabels: {team: 'a b'}", "team"),
    "minReplicas above maxReplicas": (
        "readReplicas: {autoscaling: {enabled: true, minReplicas: 9}}",
        "minReplicas",
    ),
    "enabled=false without a parent chart": ("enabled: false", "condition"),
    "an Ingress without hosts": ("ingress: {enabled: true}", "ingress.hosts"),
    "a route without a gateway": ("httpRoute: {enabled: true}", "parentRefs"),
}


@pytest.mark.parametrize("helm_name", HELMS)
@pytest.mark.parametrize("what", REJECTED)
def test_invalid_values_are_rejected(what: str, helm_name: str) -> None:
    """An invalid or ineffective value fails the install, and the error names it."""
    values, named = REJECTED[what]
    done = helm(helm_name, ("template", "kvnode"), values)
    assert done.returncode != 0
    assert named in done.stderr


HINT_PREFIX = "omitted: in this chart, use "
"""A ``const`` is the only way to get custom text into the schema errors of both Helm versions."""


@pytest.mark.parametrize("helm_name", HELMS)
def test_value_names_of_other_charts_get_a_hint(helm_name: str) -> None:
    """Users of etcd or Consul charts are likely to try names such as ``replicaCount``."""
    ours = yaml.safe_load((CHART / "values.yaml").read_text()) | {"settings": SETTINGS}
    hints = dict(_hints(json.loads((CHART / "values.schema.json").read_text())))
    assert hints["replicaCount"] == "replicas"
    for value in hints.values():
        found = ours
        for part in value.split("."):
            assert part in found, f"{value} is not a chart value"
            found = found[part]
    given = ",".join(f"{theirs}=1" for theirs in hints)
    done = helm(helm_name, ("template", "kvnode", "--set", given))
    assert done.returncode != 0
    assert [value for value in hints.values() if f"{HINT_PREFIX}{value}" not in done.stderr] == []


def _hints(schema: dict[str, Any], at: str = "") -> Iterator[tuple[str, str]]:
    for key, value in schema.get("properties", {}).items():
        if "const" in value:
            yield at + key, value["const"].removeprefix(HINT_PREFIX)
        else:
            yield from _hints(value, f"{at}{key}.")


# -- NOTES ------------------------------------------------------------------------------------------

CLUSTER = "apps/v1/StatefulSet"
"""A kind that Helm knows whenever it has queried a real cluster."""
NOTED = {
    "replicas: 3": "of which 1 may fail once all are ready",
    "replicas: 4": "an even number",
    "replicas: 1": "the only copy",
    "replicas: 0": "no pods",
    "persistence: {mode: ephemeral}": "the cluster is lost",
    "bootstrap: false": "bootstrap is disabled",
    "membership: {automaticRemoval: false}": "remove-peer",
    "tls: {enabled: true, source: existingSecret, existingSecret: a}": "https://",
    "{tls: {existingSecret: a}, acl: {enabled: false, defaultPolicy: warn}}": "acl.enabled, tls.enabled.",
    "restore: {s3Url: 's3://a/b'}": "restore.enabled.",
    "readReplicas: {enabled: true}": "kvnode-read",
    "backup: {enabled: true}": "create job",
}


@pytest.mark.parametrize("values", NOTED)
def test_notes_reflect_the_values(values: str) -> None:
    output = notes(values)
    warned = [text for other, text in NOTED.items() if other != values and text in output]
    assert NOTED[values] in output
    assert warned in ([], [NOTED["replicas: 3"]])


@pytest.mark.parametrize("name", ["default", "production"])
def test_notes_of_an_install_fit_one_screen(name: str) -> None:
    assert 0 < len(notes(values_of(name)).splitlines()) <= 24


def test_notes_warn_only_if_the_network_policy_blocks_health_checks() -> None:
    assert "networkPolicy.extraEgress" in notes("acl: {enabled: false}")
    assert "health checks" not in notes("replicas: 3")
    for values in ("enabled: false", "allowHealthChecks: true", "extraEgress: [{}]"):
        text = notes(f"{{acl: {{enabled: false}}, networkPolicy: {{{values}}}}}")
        assert "health checks" not in text


def test_notes_mention_aliases_unless_all_are_covered() -> None:
    assert "proxy until you list its name in extraClusterHosts" in notes("replicas: 3")
    assert "extraClusterHosts" not in notes("extraClusterHosts: ['*']")


def test_notes_warn_only_about_backups_that_are_not_encrypted() -> None:
    assert "backups are not encrypted" in notes("backup: {enabled: true}")
    encrypted = "backup: {enabled: true, encryption: {recipients: [ssh-ed25519 AAAA]}}"
    assert "backups are not encrypted" not in notes(encrypted)


@pytest.mark.parametrize(
    ("named", "source"),
    [
        ("existingSecret: a", "existingSecret"),
        ("certManager: {issuerRef: {name: a}}", "certManager"),
    ],
)
def test_notes_warn_about_an_unused_certificate_source(named: str, source: str) -> None:
    """Existing releases may have such values, so they cause a warning rather than an error."""
    assert f"only with tls.source={source}" in notes(f"tls: {{enabled: true, {named}}}")
    assert "WARNING: tls" not in notes(f"tls: {{enabled: true, source: {source}, {named}}}")


@pytest.mark.parametrize("crds", [(), (CLUSTER,), (CLUSTER, *CRDS)])
def test_objects_are_left_out_only_where_their_api_is_known_to_be_missing(
    crds: tuple[str, ...],
) -> None:
    """A 0.1.0 release that enabled a monitor without the operator can still be upgraded."""
    values = (
        "metrics: {serviceMonitor: {enabled: true}}\n"
        "httpRoute: {enabled: true, parentRefs: [{name: a}]}"
    )
    kinds = {made["kind"] for made in render("helm-4", values, crds=crds)}
    assert ({"ServiceMonitor", "HTTPRoute"} <= kinds) == (crds != (CLUSTER,))


@pytest.mark.parametrize("has_own", [False, True])
def test_routes_outlast_a_watch_unless_their_values_differ(has_own: bool) -> None:
    nginx, haproxy = (
        "nginx.ingress.kubernetes.io/proxy-read-timeout",
        "haproxy.router.openshift.io/timeout",
    )
    values: dict[str, Any] = {
        "ingress": {
            "enabled": True,
            "hosts": ["kv.example"],
            "annotations": {nginx: "9"} if has_own else {},
        },
        "openshift": {
            "route": {"enabled": True, "annotations": {haproxy: "9s"} if has_own else {}}
        },
        "httpRoute": {"enabled": True, "parentRefs": [{"name": "a"}]},
    }
    if has_own:
        values["httpRoute"]["requestTimeout"] = ""
    objects = render("helm-4", values)
    found = (
        the(objects, "Ingress", "kvnode")["metadata"]["annotations"][nginx],
        the(objects, "Route", "kvnode")["metadata"]["annotations"][haproxy],
        the(objects, "HTTPRoute", "kvnode")["spec"]["rules"][0].get("timeouts"),
    )
    assert found == (("9", "9s", None) if has_own else ("660", "11m", {"request": "0s"}))


@pytest.mark.parametrize("name", HELMS)
@pytest.mark.parametrize(
    ("values", "timeouts"),
    [
        ({"requestTimeout": "11m"}, {"request": "11m"}),
        ({"timeouts": None}, None),
        ({"timeouts": {"backendRequest": "9s"}}, {"backendRequest": "9s"}),
        ({"timeouts": {"request": "0s"}, "requestTimeout": ""}, None),
    ],
)
def test_request_timeout_overrides_the_value_of_the_previous_chart(
    name: str, values: Object, timeouts: Object | None
) -> None:
    objects = render(name, {"httpRoute": {"enabled": True, "parentRefs": [{"name": "a"}]} | values})
    assert the(objects, "HTTPRoute")["spec"]["rules"][0].get("timeouts") == timeouts


@pytest.mark.parametrize("name", HELMS)
def test_parent_chart_turns_the_request_timeout_off(name: str, tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts/kvnode")
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
    route = {"enabled": True, "parentRefs": [{"name": "a"}], "requestTimeout": ""}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump({"kvnode": {"httpRoute": route}}))
    done = run(name, "template", "kv", str(tmp_path))
    assert done.returncode == 0, done.stderr
    assert "timeouts" not in the(parsed(done.stdout), "HTTPRoute")["spec"]["rules"][0]


def notes(values: str) -> str:
    done = helm("helm-4", ("install", "kvnode", "--dry-run=client"), values, crds=())
    assert done.returncode == 0, done.stderr
    return done.stdout.partition("\nNOTES:\n")[2]


def test_oidc_without_a_client_secret_is_rejected() -> None:
    values = "acl: {enabled: true, oidc: {enabled: true, discoveryURL: 'https://a', clientID: b}}"
    assert "requires acl.oidc.existingSecret" in helm(HELMS[-1], ("template",), values).stderr
