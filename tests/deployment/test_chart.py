"""The chart: what it makes of values, by both versions of helm, for three versions of Kubernetes."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.config.loading import load
from kvnode.config.settings import SETTINGS
from tests.deployment.charts import (
    CHART,
    CRDS,
    DUMPER,
    HELMS,
    HERE,
    KUBERNETES,
    Object,
    expanded,
    helm,
    pod_specs,
    render,
    sampled,
    schema_errors,
    the,
    voters,
)

SETS = sorted(path.stem for path in (HERE / "values").glob("*.yaml"))
WITHOUT_APIS = {"no-apis"}
FOREIGN_SECURITY = {"extras"}
"""Sets that take the security context away."""


def values_of(name: str) -> str:
    return (HERE / "values" / f"{name}.yaml").read_text()


def rendered(helm_name: str, name: str) -> list[Object]:
    return render(helm_name, values_of(name), crds=() if name in WITHOUT_APIS else CRDS)


def test_there_are_enough_sets_of_values() -> None:
    """An empty folder would let the tests below pass."""
    assert len(SETS) >= 12


@pytest.mark.parametrize("helm_name", HELMS)
def test_lint_finds_nothing(helm_name: str) -> None:
    done = helm(helm_name, ("lint", "--strict"), crds=())
    assert done.returncode == 0, done.stdout + done.stderr
    assert "[WARNING]" not in done.stdout


@pytest.mark.parametrize("helm_name", HELMS)
@pytest.mark.parametrize("name", sampled(SETS))
def test_output_is_as_it_was(name: str, helm_name: str, request: pytest.FixtureRequest) -> None:
    """Golden files: a change to the templates shows what it changes for whom. Both helms agree."""
    path = HERE / "golden" / f"{name}.yaml"
    text = yaml.dump_all(rendered(helm_name, name), Dumper=DUMPER, width=120, sort_keys=True)
    text = text.replace(__version__, "0.1.0")  # so that a release changes none of them
    if request.config.getoption("--rewrite-golden", default=False):
        path.write_text(text)
    assert text == path.read_text()


def test_there_is_no_golden_file_without_values() -> None:
    assert sorted(path.stem for path in (HERE / "golden").glob("*.yaml")) == SETS


@pytest.mark.slow
@pytest.mark.parametrize(
    "version", [*(pytest.param(v, marks=pytest.mark.slow) for v in KUBERNETES[:-1]), KUBERNETES[-1]]
)
@pytest.mark.parametrize("name", sampled(SETS))
def test_objects_fit_the_schemas_of_kubernetes(name: str, version: str) -> None:
    """Strictly: a misspelt field would be dropped by the API server without a word."""
    assert schema_errors(rendered("helm-4", name), version) == []


@pytest.mark.parametrize("name", sampled(SETS))
def test_the_agent_takes_what_the_chart_gives_it(name: str, tmp_path: Path) -> None:
    """Flags and files as the pod sees them, read by the agent's own reader."""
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
    # A pod that the chart has not counted founds nothing, whatever it finds when it starts.
    stranger = f"{stateful['metadata']['name']}-{stateful['spec']['replicas']}"
    assert agent_config(objects, stateful, stranger, tmp_path).bootstrap_expect == 0
    # Killed in the middle of handing over would be an election instead of a handover.
    grace = stateful["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]
    removal = config.removal_timeout_s if config.kubernetes_statefulset else 0
    assert config.shutdown_s + max(removal, config.majority_wait_s) < grace


@pytest.mark.parametrize("name", ["readers", "readers-scaled"])
def test_read_replicas_find_the_voters_and_found_nothing(name: str, tmp_path: Path) -> None:
    """A reader that took part in a founding would be counted in it."""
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
    assert not client <= labels.items(), "the voters' Service would lead to readers"
    scaler = [o for o in objects if o["kind"] == "HorizontalPodAutoscaler"]
    assert ("replicas" in stateful["spec"]) is not bool(scaler), "two would say how many"


@pytest.mark.parametrize("name", sampled(SETS))
def test_every_certificate_is_for_the_names_that_are_dialled(name: str) -> None:
    """Peers dial each other by the names of the headless Services, clients by the Service's."""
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


@pytest.mark.parametrize("name", sampled(SETS))
def test_a_role_allows_what_is_asked_and_nothing_wide(name: str) -> None:
    """Least privilege: one StatefulSet by name, Secrets by name but for making them."""
    objects = rendered("helm-4", name)
    for role in (o for o in objects if o["kind"] == "Role"):
        for rule in role["rules"]:
            assert "*" not in rule["verbs"] + rule["resources"] + rule["apiGroups"]
            assert (
                "resourceNames" in rule
                or rule["verbs"] == ["create"]
                or (rule["resources"] == ["pods"] and rule["verbs"] == ["patch"])
            )
    asks = [o for o in objects if o["kind"] == "Role" and o["metadata"]["name"] == "kvnode"]
    if name == "by-hand":
        assert not asks
    for o in objects:
        if o["kind"] == "StatefulSet" and asks:
            assert any(
                o["metadata"]["name"] in r.get("resourceNames", []) for r in asks[0]["rules"]
            )


def agent_config(objects: list[Object], stateful: Object, pod: str, folder: Path) -> Any:
    """Read the settings as the pod would: ConfigMaps laid out as files."""
    container = stateful["spec"]["template"]["spec"]["containers"][0]
    volumes = {v["name"]: v for v in stateful["spec"]["template"]["spec"]["volumes"]}
    words = expanded(container, POD_NAME=pod, POD_NAMESPACE="default")
    for mount in container["volumeMounts"]:
        config_map = volumes.get(mount["name"], {}).get("configMap")
        if config_map is None:
            continue
        place = folder / mount["name"]
        place.mkdir(exist_ok=True)
        for key, text in the(objects, "ConfigMap", config_map["name"])["data"].items():
            (place / key).write_text(text)
        words = [word.replace(mount["mountPath"], str(place)) for word in words]
    assert words[0] == "agent"
    environ = {v["name"]: v["value"] for v in container["env"] if "value" in v}
    loaded = load(words[1:], environ)
    ignored = [
        n
        for n in loaded.notices
        if n.event in {"flag_ignored", "member_ignored", "variable_ignored"}
    ]
    assert ignored == []
    return loaded.config


@pytest.mark.parametrize("name", sampled(SETS))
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
        # The leader wears its label only while it leads.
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
    """Whether a LabelSelector chooses these labels."""
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        expression["operator"] == "In" and labels.get(expression["key"]) in expression["values"]
        for expression in selector.get("matchExpressions", [])
    )


@pytest.mark.parametrize("name", sampled(SETS))
def test_pods_are_restricted(name: str) -> None:
    """The "restricted" Pod Security Standard, no token, and no variables of other Services."""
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


@pytest.mark.parametrize("name", sampled(SETS))
def test_a_budget_never_forbids_every_drain(name: str) -> None:
    for budget in (o for o in rendered("helm-4", name) if o["kind"] == "PodDisruptionBudget"):
        assert "minAvailable" not in budget["spec"]
        assert str(budget["spec"]["maxUnavailable"]).rstrip("%") not in {"0", ""}


# -- upgrades ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_more_replicas_restart_nobody() -> None:
    """The number of founders is not in the pods' template, and it is in the ConfigMap."""
    three, five = render("helm-4"), render("helm-4", {"replicas": 5})
    before, after = the(three, "StatefulSet"), the(five, "StatefulSet")
    assert before["spec"].pop("replicas") == 3
    assert after["spec"].pop("replicas") == 5
    assert before == after
    data = the(five, "ConfigMap", "kvnode-bootstrap")["data"]
    assert data == {f"kvnode-{n}.toml": "bootstrap_expect = 5\n" for n in range(5)}


@pytest.mark.slow
def test_a_changed_setting_restarts_the_pods() -> None:
    one = render("helm-4", {"settings": {"log_level": "debug"}})
    other = render("helm-4", {"settings": {"log_level": "info"}})
    templates = [the(o, "StatefulSet")["spec"]["template"] for o in (one, other)]
    assert templates[0]["metadata"] != templates[1]["metadata"]
    assert templates[0]["spec"] == templates[1]["spec"]


def test_what_cannot_be_changed_later_holds_nothing_that_changes() -> None:
    """Selectors and claim templates are immutable: no version, no chart, no common labels in them."""
    spec = the(render("helm-4", {"commonLabels": {"team": "a"}}), "StatefulSet")["spec"]
    fixed = {
        "app.kubernetes.io/name": "kvnode",
        "app.kubernetes.io/instance": "kvnode",
        "app.kubernetes.io/component": "server",
    }
    assert spec["selector"]["matchLabels"] == fixed
    assert spec["volumeClaimTemplates"][0]["metadata"]["labels"] == fixed


@pytest.mark.slow
def test_a_constraint_with_a_selector_changes_no_other_selector() -> None:
    """Nor the claims' labels, which cannot be changed: an upgrade would be refused."""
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


def test_a_chart_of_another_version_restarts_nobody() -> None:
    """No label of the pods names the chart; the application's version is in the image."""
    template = the(render("helm-4"), "StatefulSet")["spec"]["template"]
    assert not [key for key in template["metadata"]["labels"] if "chart" in key or "version" in key]
    assert "annotations" not in template["metadata"]


def test_names_stay_within_what_kubernetes_allows() -> None:
    """A pod's revision label is the StatefulSet's name and eleven characters; at most 63."""
    objects = render("helm-4", release="r" * 53)
    name = the(objects, "StatefulSet")["metadata"]["name"]
    assert len(name) + 11 <= 63
    assert all(len(o["metadata"]["name"]) <= 63 for o in objects)


@pytest.mark.slow
def test_the_longest_name_keeps_its_peer_secret() -> None:
    """Version 0.1.0 shortened no names of Secrets, which may be longer."""
    objects = render("helm-4", {"peerSecret": {"generate": True}}, release="r" * 53)
    volumes = the(objects, "StatefulSet")["spec"]["template"]["spec"]["volumes"]
    assert f"{'r' * 52}-peer-secret" in [v.get("secret", {}).get("secretName") for v in volumes]


@pytest.mark.slow
def test_two_releases_in_a_namespace_do_not_meet() -> None:
    one, other = render("helm-4", release="one"), render("helm-4", release="two")
    names = [{(o["kind"], o["metadata"]["name"]) for o in objects} for objects in (one, other)]
    assert not names[0] & names[1]
    selectors = [the(o, "StatefulSet")["spec"]["selector"]["matchLabels"] for o in (one, other)]
    assert selectors[0] != selectors[1]


def test_every_job_gets_what_the_values_say_of_jobs() -> None:
    """Also ``helm test``. A quota refuses pods without limits, a mesh and a policy go by their labels."""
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


@pytest.mark.parametrize("name", sampled(SETS))
def test_a_job_may_speak_where_everything_is_denied(name: str) -> None:
    """Also one that runs before the release's objects exist: then there is a policy for its events."""
    objects = rendered("helm-4", name)
    policies = [o for o in objects if o["kind"] == "NetworkPolicy" and "egress" in o["spec"]]
    for o in (o for o in objects if o["kind"] in {"Job", "CronJob", "Pod"}):
        job = o["spec"]["jobTemplate"] if o["kind"] == "CronJob" else o
        labels = (job if o["kind"] == "Pod" else job["spec"]["template"])["metadata"]["labels"]
        early, events = "pre-" in hook_of(o), set(hook_of(o).split(","))
        assert any(
            matches(policy["spec"]["podSelector"], labels)
            and (events <= set(hook_of(policy).split(",")) if hook_of(policy) else not early)
            for policy in policies
        ), o["metadata"]["name"]


def hook_of(o: Object) -> str:
    return str((o["metadata"].get("annotations") or {}).get("helm.sh/hook", ""))


def test_nothing_that_may_make_secrets_outlives_the_hook() -> None:
    """``helm uninstall`` leaves hooks alone; the rest of the time a Job may only mend its own."""
    for role in (o for o in rendered("helm-4", "jobs") if o["kind"] == "Role"):
        creates = any("create" in rule["verbs"] for rule in role["rules"])
        policy = (role["metadata"].get("annotations") or {}).get("helm.sh/hook-delete-policy", "")
        assert not creates or "hook-succeeded" in policy


@pytest.mark.slow
def test_a_claim_for_backups_is_used_at_once() -> None:
    """With WaitForFirstConsumer it is bound only then, and ``--wait`` waits for that. A Job is immutable."""
    names = set()
    for tag in ("1", "2"):
        objects = render("helm-4", {"backup": {"enabled": True}, "image": {"tag": tag}})
        job = the(objects, "Job")
        names.add(job["metadata"]["name"])
        volume = job["spec"]["template"]["spec"]["volumes"][0]
        assert volume["persistentVolumeClaim"]["claimName"] == "kvnode-backup"
    assert len(names) == 2
    objects = render("helm-4", {"backup": {"enabled": True, "existingClaim": "nfs"}})
    assert not [o for o in objects if o["kind"] == "Job"]


def left_after_backup(folder: Path, files: Iterable[str], **settings: str) -> set[str]:
    """Run the backup's script with these files in the claim; return those that are there then."""
    program = folder / "kvnode"
    program.write_text('#!/bin/sh\n[ "$2" = inspect ] || touch "$3"\n')
    program.chmod(0o755)
    claim = folder / "backup"
    claim.mkdir()
    for file in files:
        (claim / file).touch()
    script = (CHART / "files" / "backup.sh").read_text().replace("/backup", str(claim))
    env = {"PATH": f"{folder}:/usr/bin:/bin", "NAME": "kv", **settings}
    subprocess.run(["sh", "-euc", script], env=env, check=True, capture_output=True)
    return {file.name for file in claim.iterdir()}


def test_backups_of_other_releases_in_the_claim_are_left_alone(tmp_path: Path) -> None:
    """A name may begin with another one; of each release ``keep`` files stay, the new one always."""
    others = {f"kv-b-2026010{day}T021700Z.snap" for day in (1, 2, 3)}
    own = {"kv-20260101T021700Z.snap", "kv-29990101T021700Z.snap"}
    left = left_after_backup(tmp_path, others | own, KEEP="1")
    assert left > others
    (new,) = left - others
    assert not new.startswith(("kv-20260101", "kv-2999"))


def test_old_backups_in_the_claim_are_deleted_by_their_age(tmp_path: Path) -> None:
    now = time.time()
    names = [
        time.strftime("kv-%Y%m%dT%H%M%SZ.snap", time.gmtime(now - 86_400 * age)) for age in (9, 1)
    ]
    left = sorted(left_after_backup(tmp_path, names, KEEP="0", KEEP_DAYS="2"))
    assert (len(left), left[0]) == (2, names[1])


def test_backups_to_s3_need_no_claim() -> None:
    values = {
        "backup": {"enabled": True, "s3": {"url": "s3://b/kv/", "existingSecret": "aws"}},
        "restore": {"enabled": True, "s3Url": "s3://b/kv/"},
    }
    objects = render("helm-4", values)
    assert not [o for o in objects if o["kind"] == "PersistentVolumeClaim"]
    backup = the(objects, "CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    restore = the(objects, "Job")["spec"]["template"]["spec"]
    for pod in (backup, restore):
        assert [volume["name"] for volume in pod["volumes"]] == ["tmp"]
        env = {entry["name"]: entry for entry in pod["containers"][0]["env"]}
        assert env["AWS_SECRET_ACCESS_KEY"]["valueFrom"]["secretKeyRef"]["name"] == "aws"
        assert "AWS_ENDPOINT_URL" not in env
    assert {"name": "SNAPSHOT", "value": "s3://b/kv/"} in restore["containers"][0]["env"]
    values["backup"]["s3"] = {"url": "s3://b/kv/", "serviceAccountName": "saver"}
    pod = the(render("helm-4", values), "CronJob")["spec"]["jobTemplate"]["spec"]["template"]
    assert pod["spec"]["serviceAccountName"] == "saver"


def test_resources_that_were_taken_away_stay_away() -> None:
    """``null`` takes a default away; those of all Jobs do not bring it back."""
    values = "backup: {enabled: true, resources: {requests: {memory: 1Gi}, limits: {memory: null}}}"
    job = the(render("helm-4", values), "CronJob")["spec"]["jobTemplate"]["spec"]["template"]
    assert job["spec"]["containers"][0]["resources"]["limits"] == {}


def test_memory_may_be_a_number_of_bytes() -> None:
    """Helm hands it to the templates as 1.073741824e+09."""
    resources = {"requests": {"memory": 268435456}, "limits": {"memory": 1073741824}}
    pod = the(render("helm-4", {"resources": resources}), "StatefulSet")["spec"]["template"]
    assert pod["spec"]["containers"][0]["resources"]["limits"] == resources["limits"]


@pytest.mark.slow
def test_a_load_balancer_is_not_told_to_probe_by_https() -> None:
    """Azure's asks for ``/`` then, and takes the redirect to the web page for a failure."""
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


# -- what is refused --------------------------------------------------------------------------------

REFUSED = {
    "a misspelt value": ("replica: 3", "replica"),
    "a misspelt value inside": ("persistence: {perPod: {sise: 1Gi}}", "sise"),
    "a Secret without a name": ("tls: {enabled: true, source: existingSecret}", "existingSecret"),
    "an Issuer without a name": ("tls: {enabled: true, source: certManager}", "issuerRef"),
    "an unknown source of certificates": ("tls: {enabled: true, source: vault}", "source"),
    "a backup to nowhere": ("backup: {enabled: true, size: ''}", "backup"),
    "storage that nobody may use": (
        "backup: {enabled: true, s3: {url: s3://b/kv/}}",
        "existingSecret",
    ),
    "a bucket without a folder": ("backup: {enabled: true, s3: {url: s3://b}}", "url"),
    "an upload without a claim": (
        "backup: {enabled: true, upload: {image: rclone}, s3: {url: s3://b/kv/, existingSecret: aws}}",
        "upload",
    ),
    "a schedule that is none": ("backup: {schedule: daily}", "schedule"),
    "a restore from nowhere": ("restore: {enabled: true}", "restore"),
    "a snapshot outside the claim": ("restore: {file: ../a.snap}", "file"),
    "a leader that may not say so": (
        "{leaderService: {enabled: true}, serviceAccount: {create: false}}",
        "leaderService",
    ),
    "a reader that votes": ("readReplicas: {voting: true}", "voting"),
    "too many pods": ("replicas: 100", "replicas"),
    "pods as text": ("replicas: three", "replicas"),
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
    "a setting that the chart gives": ("settings: {node_name: a}", "node_name"),
    "a setting out of range": ("settings: {value_bytes_max: 999999999}", "value_bytes_max"),
    "a flag that the chart gives": ("extraArgs: [--data-dir=/tmp]", "extraArgs"),
    "a name that is too long": ("fullnameOverride: " + "a" * 53, "fullnameOverride"),
    "a tag in the repository": ("image: {repository: 'kvnode:1'}", "repository"),
    "a half digest": ("image: {digest: 'sha256:00'}", "digest"),
    "an unknown policy": ("podDisruptionBudget: {unhealthyPodEvictionPolicy: Never}", "Policy"),
    "pods that are scraped twice": (
        "metrics: {serviceMonitor: {enabled: true}, podMonitor: {enabled: true}}",
        "twice",
    ),
    "a grace period that is over before the handover": (
        "terminationGracePeriodSeconds: 20",
        "terminationGracePeriodSeconds",
    ),
    "the same in the agent's words": (
        "settings: {shutdown_s: 1m}",
        "terminationGracePeriodSeconds",
    ),
    "a wait for the others that the grace period has no room for": (
        "settings: {majority_wait_s: 40s}",
        "majority_wait_s",
    ),
    "one port for two": ("ports: {http: 8300}", "8300"),
    "a node port that a ClusterIP has not": ("service: {nodePort: 30850}", "service.nodePort"),
    "a range that only a LoadBalancer has": (
        "leaderService: {enabled: true, type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8]}",
        "leaderService.loadBalancerSourceRanges",
    ),
    "two families in a Service of one": (
        "service: {ipFamilies: [IPv4, IPv6]}",
        "service.ipFamilyPolicy",
    ),
    "memory in no unit of Kubernetes": ("resources: {limits: {memory: 1gb}}", "memory"),
    "a request above its limit": ("resources: {requests: {memory: 2Gi}}", "above its limit"),
    "a label that is none": ("podLabels: {team: 'a b'}", "team"),
    "more at least than at most": (
        "readReplicas: {autoscaling: {enabled: true, minReplicas: 9}}",
        "minReplicas",
    ),
    "a switch that only a parent chart has": ("enabled: false", "condition"),
    "an Ingress without hosts": ("ingress: {enabled: true}", "ingress.hosts"),
    "a route without a gateway": ("httpRoute: {enabled: true}", "parentRefs"),
}


@pytest.mark.parametrize("helm_name", HELMS)
@pytest.mark.parametrize("what", sampled(REFUSED))
def test_is_refused(what: str, helm_name: str) -> None:
    """A value that would have no effect, or a bad one, stops the installation and is named."""
    values, named = REFUSED[what]
    done = helm(helm_name, ("template", "kvnode"), values)
    assert done.returncode != 0
    assert named in done.stderr


HERE_IT_IS = "left out: here it is "
"""A constant is the only text of its own that a schema can put into both versions' messages."""


@pytest.mark.parametrize("helm_name", HELMS)
def test_names_from_other_charts_lead_to_ours(helm_name: str) -> None:
    """Who comes from a chart for etcd or Consul writes ``replicaCount`` first."""
    ours = yaml.safe_load((CHART / "values.yaml").read_text()) | {"settings": SETTINGS}
    hints = dict(_hints(json.loads((CHART / "values.schema.json").read_text())))
    assert hints["replicaCount"] == "replicas"
    for value in hints.values():
        found = ours
        for part in value.split("."):
            assert part in found, f"{value} is no value"
            found = found[part]
    given = ",".join(f"{theirs}=1" for theirs in hints)
    done = helm(helm_name, ("template", "kvnode", "--set", given))
    assert done.returncode != 0
    assert [value for value in hints.values() if f"{HERE_IT_IS}{value}" not in done.stderr] == []


def _hints(schema: dict[str, Any], at: str = "") -> Iterator[tuple[str, str]]:
    for key, value in schema.get("properties", {}).items():
        if "const" in value:
            yield at + key, value["const"].removeprefix(HERE_IT_IS)
        else:
            yield from _hints(value, f"{at}{key}.")


# -- NOTES ------------------------------------------------------------------------------------------

CLUSTER = "apps/v1/StatefulSet"
"""What Helm knows of a cluster that it has asked, whatever else is there."""
NOTED = {
    "replicas: 3": "of which 1 may fail",
    "replicas: 4": "an even number",
    "replicas: 1": "the only copy",
    "replicas: 0": "no pods",
    "persistence: {mode: ephemeral}": "everything is lost",
    "service: {type: LoadBalancer}": "no access rules",
    "bootstrap: false": "bootstrap is off",
    "membership: {automaticRemoval: false}": "remove-peer",
    "tls: {enabled: true, source: existingSecret, existingSecret: a}": "https://",
    "{tls: {existingSecret: a}, acl: {defaultPolicy: warn}}": "acl.enabled, tls.enabled.",
    "restore: {s3Url: 's3://a/b'}": "restore.enabled.",
    "readReplicas: {enabled: true}": "kvnode-read",
    "backup: {enabled: true}": "create job",
}


@pytest.mark.parametrize("values", sampled(NOTED))
def test_notes_fit_the_values(values: str) -> None:
    said = notes(values)
    warned = [text for other, text in NOTED.items() if other != values and text in said]
    assert NOTED[values] in said
    assert warned in ([], ["of which 1 may fail"])


@pytest.mark.parametrize(
    ("named", "source"),
    [
        ("existingSecret: a", "existingSecret"),
        ("certManager: {issuerRef: {name: a}}", "certManager"),
    ],
)
def test_notes_name_a_certificate_that_is_not_used(named: str, source: str) -> None:
    """Releases that are there may have such values: they go on with the chart's own certificates."""
    assert f"only with tls.source={source}" in notes(f"tls: {{enabled: true, {named}}}")
    assert "WARNING: tls" not in notes(f"tls: {{enabled: true, source: {source}, {named}}}")


@pytest.mark.parametrize("crds", [(), (CLUSTER,), (CLUSTER, *CRDS)])
def test_objects_are_left_out_only_where_their_api_is_known_to_be_missing(
    crds: tuple[str, ...],
) -> None:
    """A release of 0.1.0 that asked for a monitor without the operator can still be upgraded."""
    values = (
        "metrics: {serviceMonitor: {enabled: true}}\n"
        "httpRoute: {enabled: true, parentRefs: [{name: a}]}"
    )
    kinds = {made["kind"] for made in render("helm-4", values, crds=crds)}
    assert ({"ServiceMonitor", "HTTPRoute"} <= kinds) == (crds != (CLUSTER,))


def notes(values: str) -> str:
    done = helm("helm-4", ("install", "kvnode", "--dry-run=client"), values, crds=())
    assert done.returncode == 0, done.stderr
    return done.stdout.partition("\nNOTES:\n")[2]
