"""Failed rollouts, restores under load, lost hosts and volumes, and installs without Helm's hooks."""

import json
import re

import pytest

from tests.suites.deployment.live.cluster import (
    PREVIOUS_TAG,
    SET,
    UPGRADE,
    WITHOUT_HOOKS,
    Namespace,
    Writer,
    guide,
    until,
)
from tests.support import archives

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
INSTALL = "helm install kv helm/kvnode --wait"
NO_WAIT = UPGRADE.removesuffix(" --wait")


def curl(kv: Namespace, path: str, service: str = SET, options: str = "") -> str:
    """Send a request through a client Service, and return the body or curl's error."""
    address = kv.get(f"service {service}")["spec"]["clusterIP"]
    return kv.sh(f"curl -sS -m 20 {options} '{address}:8500{path}'", check=False)


def images(kv: Namespace) -> list[str]:
    pods = kv.get("pods -l app.kubernetes.io/component=server")["items"]
    return [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods]


def test_mistyped_tag_costs_one_pod(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set {WITHOUT_HOOKS}")
    writer = Writer(kv)
    good = images(kv)[0]
    checked = f"command {NO_WAIT} --timeout 10s --set versionCheck.enabled=true,image.tag=typo"
    assert "pre-upgrade hooks failed" in kv.sh(checked, check=False)
    assert images(kv) == [good] * 3

    assert "before you delete any pod" in kv.sh(f"{NO_WAIT} --set image.tag=typo")
    until(lambda: images(kv) == [good, good, "typo"], "the failed rollout")
    kv.sh(f"kubectl delete pod {SET}-0 --grace-period=5")
    until(lambda: len(images(kv)) == 3, "the recreated pod")
    assert images(kv) == [good, good, "typo"]

    # Without a partition, Kubernetes would give the broken revision to the pod below the failed one.
    kv.sh(f"{NO_WAIT} --set updateStrategy.partition=2")
    kv.sh(f"kubectl wait --for=condition=Ready pod/{SET}-0 --timeout 5m")
    kv.sh(f"kubectl delete pod {SET}-1 --grace-period=5")
    until(lambda: len(images(kv)) == 3, "the recreated pod")
    assert images(kv) == [good, good, "typo"]
    kv.sh("helm rollback kv 1")
    kv.await_members(3)
    writer.stop()


@pytest.mark.parametrize("helm", ["helm", "helm3"])
def test_upgrade_removes_a_partition_that_the_chart_no_longer_sets(
    kv: Namespace, helm: str
) -> None:
    install = "helm install kv helm/kvnode --set replicas=0,updateStrategy.partition=1"
    kv.sh(f"HELM={helm}; {install}; {NO_WAIT} --set updateStrategy.partition=0")
    assert kv.get(f"statefulset {SET}")["spec"]["updateStrategy"] == {"type": "RollingUpdate"}


def test_restoring_release_rejects_clients_and_backups(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set replicas=1,backup.enabled=true")
    writer = Writer(kv)
    kv.run_cron_job(f"{SET}-backup")
    writer.stop()
    kv.run_cron_job(f"{SET}-backup")
    values = f"--set replicas=1,restore.enabled=true,restore.existingClaim={SET}-backup"
    values += f",{WITHOUT_HOOKS}"
    kv.sh(f"helm install kv2 helm/kvnode --wait --no-hooks {values}")
    until(lambda: "await_restore" in curl(kv, "/v1/kv/beat", "kv2-kvnode"), "the Service")
    assert "await_restore" in curl(kv, "/v1/kv/beat", "kv2-kvnode", "-X PUT")
    assert "await_restore" in curl(kv, "/v1/snapshot", "kv2-kvnode")
    kv.sh("helm get hooks kv2 | kubectl apply -l app.kubernetes.io/component=restore -f -")
    kv.job_log("job/kv2-kvnode-restore")
    writer.assert_present("kv2-kvnode-0")
    assert curl(kv, "/v1/kv/beat", "kv2-kvnode", "-X PUT") == "true"


def test_data_survives_scaling_to_zero(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set replicas=1,persistence.perPod.retention.whenScaled=Delete")
    writer = Writer(kv)
    kv.sh(f"{NO_WAIT} --set replicas=0; kubectl wait --for=delete pod/{SET}-0 --timeout 5m")
    kv.sh(f"{UPGRADE} --set replicas=1")
    kv.await_members(1)
    writer.stop()


@pytest.mark.parametrize("helm", ["helm", "helm3"])
def test_release_returns_to_a_revision_before_an_expansion(kv: Namespace, helm: str) -> None:
    def sh(commands: str, *, check: bool = True) -> str:
        return kv.sh(f"HELM={helm}; {commands}", check=check)

    sh(f"{INSTALL} --set replicas=1")
    writer = Writer(kv)
    expand, go_back = guide("Expand volumes")
    grow = f"{UPGRADE} --set persistence.perPod.size=5Gi,minReadySeconds=1"
    assert "grow-volumes.sh" in sh(grow, check=False)
    assert "a revision before 2 fails" in sh(f"{expand.splitlines()[0]}; {grow}")
    assert "Forbidden" in sh("helm rollback kv 1", check=False)
    assert "they keep 5Gi" in sh(go_back)
    assert kv.get(f"statefulset {SET}")["spec"]["minReadySeconds"] == 5
    sh(f"{UPGRADE}; helm rollback kv 2")
    kv.await_members(1)
    writer.stop()


def test_rendered_manifests_work_with_kubectl_apply(kv: Namespace) -> None:
    def apply(*policies: str, tag: str = "") -> None:
        acl = {"enabled": True, "policies": [{"Name": name, "Rules": ""} for name in policies]}
        values = json.dumps({"replicas": 1, "acl": acl, "image": {"tag": tag}})
        kv.sh("helm template kv helm/kvnode -n kv -f - | kubectl apply -f -", text=values)

    def policies() -> str:
        header = f"-H 'X-Consul-Token: {kv.secret(f'{SET}-acl', 'management')}'"
        return curl(kv, "/v1/acl/policies", options=header)

    apply("first", "second")
    kv.await_members(1)
    assert "allow-none" not in kv.secret(f"{SET}-peer-secret", "secret")
    assert f"{SET}-test" not in kv.sh("kubectl get pods")
    until(lambda: '"second"' in policies(), "the policies")
    writer = Writer(kv, kv.secret(f"{SET}-acl", "management"))
    apply("first")
    until(lambda: '"first"' in (now := policies()) and '"second"' not in now, "the removal")
    until(lambda: not kv.get("jobs")["items"], "the deletion of the finished Jobs")
    apply("first", "second")  # the same Job ran a moment ago
    until(lambda: '"second"' in policies(), "the return to the earlier values")
    account = f"system:serviceaccount:{kv.name}:{SET}-secrets"
    can_create = f"kubectl auth can-i create secrets --as {account}"
    until(lambda: kv.sh(can_create, check=False).startswith("no"), "the end of the permission")
    writer.stop()
    apply("first", tag=PREVIOUS_TAG)


def test_stale_reads_work_through_the_service_without_a_quorum(kv: Namespace) -> None:
    readers = "readReplicas.enabled=true,readReplicas.replicas=1"
    values = f"persistence.perPod.storageClass=local,spread.hosts=hard,{readers}"
    kv.sh(f"{INSTALL} --set {values},acl.enabled=false")  # with ACLs, stale reads end after 30 s
    writer = Writer(kv)
    kv.kvnode("kv put kept yes")
    until(lambda: curl(kv, "/v1/kv/kept?stale&raw", f"{SET}-read") == "yes", "the read replica")
    # The quota keeps the deleted pods from being recreated.
    kv.sh("kubectl create quota outage --hard pods=0")
    kv.sh("kubectl wait quota/outage --for=jsonpath={.status.hard.pods}=0 --timeout 5m")
    kv.sh(f"kubectl delete pod {SET}-1 {SET}-2 --grace-period=1")

    def has_outlasted_the_probe() -> bool:
        lost = re.search(r"no leader known for (\d+)", curl(kv, "/health/ready?stale"))
        return lost is not None and int(lost[1]) > 40

    until(has_outlasted_the_probe, "a response from the Service late in the outage")
    for service in (SET, f"{SET}-read"):
        assert curl(kv, "/v1/kv/kept?stale&raw", service) == "yes"
        assert curl(kv, "/health/ready", service).startswith("not ready")
    # The annotation ends the controller's backoff.
    kv.sh(f"kubectl delete quota outage; kubectl annotate statefulset {SET} outage=over")
    kv.await_members(3, readers=1)
    writer.stop()


def test_lost_host_with_local_volumes_that_are_70_percent_full(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set persistence.perPod.storageClass=local,persistence.perPod.size=256Mi")
    writer = Writer(kv)
    address = kv.get(f"service {SET}")["spec"]["clusterIP"]

    def used_percent() -> int:
        return int(kv.sh(f"kubectl exec {SET}-0 -- df --output=pcent /data").split()[1][:-1])

    header = f"-H X-Consul-Token:{kv.app_token()}"
    batch = 0
    while used_percent() < 70:
        batch += 1
        put = f"curl -sSf --retry 5 {header} -T - {address}:8500/v1/kv/fill/{batch}/$n"
        kv.sh(f"for n in $(seq 20); do head -c 500000 /dev/urandom | {put}; done")
    count = kv.kvnode("kv list --count fill/")
    host = kv.get(f"pod {SET}-1")["spec"]["nodeName"]
    # The kubelet of a deleted node would have to be restarted, so the host is only made unavailable.
    with kv.cordoned(host):
        kv.sh(guide("Lost host")[1])
        kv.await_members(3)
    assert kv.get(f"pod {SET}-1")["spec"]["nodeName"] != host
    assert kv.kvnode("kv list --stale --count fill/", f"{SET}-1") == count
    writer.stop()


def test_lost_backup_claim_is_recreated(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set replicas=1,backup.enabled=true,global.storageClass=local")
    kv.run_cron_job(f"{SET}-backup")
    lost = kv.get(f"pvc {SET}-backup")["metadata"]["uid"]
    kv.sh(guide("Lost host")[2])
    kv.run_cron_job(f"{SET}-backup")
    assert kv.get(f"pvc {SET}-backup")["metadata"]["uid"] != lost


@pytest.mark.parametrize(
    ("folder", "name", "port"),
    [("post-and-get", "kubia", 8080), ("web-storage", "web", 8500), ("configmap", "config", 8500)],
)
def test_example_scales_both_ways(kv: Namespace, folder: str, name: str, port: int) -> None:
    def run(command: str) -> str:
        return kv.kvnode(f"{command} --http-addr localhost:{port}", f"{name}-0", check=False)

    kv.sh(f"kubectl apply -k k8s/examples/{folder}")
    kv.await_ready(name)
    kv.sh(f"kubectl expose pod {name}-0 --name {SET} --port 8500 --target-port {port}")
    writer = Writer(kv)
    for pods in (4, 2):
        kv.sh(f"kubectl scale statefulset {name} --replicas {pods}")

        def is_scaled(pods: int = pods) -> bool:
            output = run("operator raft list-peers --output json")
            return (
                output[:1] == "[" and [one["voter"] for one in json.loads(output)] == [True] * pods
            )

        until(is_scaled, f"{pods} voters")
        run(f"kv put size/{pods} stored")
    assert run("kv get size/4") == run("kv get size/2") == "stored"
    writer.stop(f"{name}-0", f"--http-addr localhost:{port}")


def test_restore_that_skips_records_fails_once_and_keeps_its_log(kv: Namespace) -> None:
    proxy = {b"ID": b"proxy", b"Service": b"proxy", b"Kind": b"connect-proxy"}
    records = [(0, {b"Node": b"db", b"Service": proxy}), archives.key(b"a", b"restored")]
    (kv.directory / "consul.snap").write_bytes(archives.archive(archives.state(records)))
    kv.sh("kubectl create configmap snapshot --from-file consul.snap")
    values = {
        "replicas": 1,
        "acl": {"enabled": True},
        "restore": {"enabled": True, "existingClaim": "replaced", "file": "consul.snap"},
        "jobs": {"extraVolumes": [{"name": "backup", "configMap": {"name": "snapshot"}}]},
    }
    output = kv.sh("helm install kv helm/kvnode --wait -f -", text=json.dumps(values), check=False)
    assert "INSTALLATION FAILED" in output
    assert kv.get(f"job {SET}-restore")["status"]["failed"] == 1
    kv.sh(UPGRADE)
    assert kv.kvnode("kv get a") == "restored"
    assert "db/proxy" in kv.sh(f"kubectl logs job/{SET}-restore")
