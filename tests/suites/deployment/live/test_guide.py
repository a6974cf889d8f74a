"""Run the commands of the Kubernetes guide, the tutorial and the recovery procedure."""

import json
import re
import time

import pytest

from tests.suites.deployment.live.cluster import (
    IMAGE,
    SET,
    STATE,
    UPGRADE,
    Namespace,
    Writer,
    blocks,
    guide,
    section,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


def install(kv: Namespace) -> str:
    """Run the guide's first commands. The nodes already have the image."""
    return kv.sh(guide("Install")[0].replace("registry.example/", ""))


@pytest.mark.gate
def test_tutorial(kv: Namespace) -> None:
    page = "tutorials/kubernetes.md"
    (commands,) = blocks(section(page, "Install"))
    kv.sh(re.sub(r"(?m)^(kind|make) .*", "", commands))
    kv.sh(f"{UPGRADE} --set dnsService.enabled=true")  # this gives DNS queries a token
    writer = Writer(kv)
    steps = ("Write a key", "Register a service", "Delete a pod")
    written, registered, after = (kv.sh(blocks(section(page, step))[0]) for step in steps)
    assert "hello" in written
    assert all(text in registered for text in ("10.1.2.3", "_cluster"))
    assert all(text in after for text in ("hello", "web"))
    assert f"{SET}-4" in kv.sh(blocks(section(page, "Scale up"))[0])
    kv.await_members(5)

    # Scaling from five to one keeps a quorum only if the members are removed before they exit.
    kv.sh(f"kubectl scale statefulset {SET} --replicas 1")
    kv.await_members(1)
    kv.sh(f"kubectl scale statefulset {SET} --replicas 3")
    kv.await_members(3)
    writer.stop()
    address = kv.get(f"pod {SET}-2")["status"]["podIP"]
    assert kv.sh(f"dig +short -p 8600 @{address} web.service.consul") == "10.1.2.3\n"


def test_everyday_operations(kv: Namespace) -> None:
    assert "kvnode works" in install(kv)
    assert "kvnode works" in kv.sh("HELM=helm3 helm test kv --logs")
    assert re.search(f"(?s)hello.*{SET}-2", kv.sh(guide("Install")[1]))
    assert kv.sh(guide("Install")[2]) == kv.secret(f"{SET}-acl", "management") + "\n"
    assert kv.kvnode("kv get greeting") == "hello"
    assert kv.sh(guide("Probes")[0]).strip()
    assert kv.sh(guide("Lost quorum")[0]).count(f"{SET}-2") >= 3
    size = int(kv.sh(f"kubectl exec {SET}-0 -- df --output=size -m /data").split()[1])
    assert 900 < size <= 1024

    writer = Writer(kv)
    kv.sh(guide("Settings")[0])
    kv.await_members(3)
    kv.sh(guide("2. Replace one node at a time")[0])
    kv.sh(guide("Read replicas")[0])
    kv.await_members(3, readers=2)
    assert kv.kvnode("kv get --stale greeting", f"{SET}-read-1") == "hello"
    kv.sh(f"{UPGRADE} --set readReplicas.replicas=1")
    kv.await_members(3, readers=1)

    before = kv.sh(f"kubectl exec {SET}-1 -- cat /data/identity.json")
    kv.sh(guide("Lost volume")[0])
    kv.await_members(3, readers=1)
    assert kv.sh(f"kubectl exec {SET}-1 -- cat /data/identity.json") != before
    writer.stop()
    writer.assert_present(f"{SET}-read-0")


def test_scaling_by_hand_and_growing_volumes(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --set membership.automaticRemoval=false --wait")
    writer = Writer(kv)
    kv.sh(guide("Scale up")[0])
    kv.await_members(5)
    kv.sh(guide("Without access to the API server")[0])
    kv.await_members(3)
    kv.sh(guide("Expand volumes")[0])
    kv.await_members(3)
    assert kv.get(f"pvc data-{SET}-0")["spec"]["resources"]["requests"]["storage"] == "5Gi"
    writer.stop()


def test_tls_is_enabled_on_a_running_cluster(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait")
    writer = Writer(kv)
    kv.sh(guide("Enable TLS on a running cluster")[0])
    kv.await_members(3)
    writer.stop()


def test_tls_with_a_shared_claim(kv: Namespace) -> None:
    command, client = guide("TLS and the peer secret")
    kv.sh(f"{command.strip()} --set persistence.mode=shared")
    assert re.search("(?m)^ready", kv.sh(client))
    kv.sh(f"kubectl exec {SET}-0 -- python3 -m kvnode.cli.container_probe")  # the HEALTHCHECK
    assert "kept" in kv.run_cron_job(f"{SET}-secrets")


def test_drain_and_lost_pods(kv: Namespace) -> None:
    own = f"test={kv.name}"  # the drain must spare the pods of concurrent tests
    kv.sh(f"helm install kv helm/kvnode --wait --set podLabels.{own}")
    writer = Writer(kv)
    host = kv.get(f"pod {SET}-0")["spec"]["nodeName"]
    with kv.cordoned(host):
        assert "evicted" in kv.sh(
            guide("Drains")[0].replace("HOST", f"{host} --pod-selector {own}")
        )
    kv.await_members(3)
    kv.sh(f"kubectl delete pod {SET}-0 {SET}-1 {SET}-2 --force --grace-period=0")
    kv.await_members(3)
    writer.stop()


def test_drain_needs_no_option_once_tmp_is_replaced(kv: Namespace) -> None:
    text = section("operations/kubernetes/maintenance.md", "Drains")
    (values,) = re.findall(r"```yaml\n((?s:.*?))```", text)
    kv.sh("helm install kv helm/kvnode --set replicas=1 --wait -f -", text=values)
    kv.sh(f"kubectl exec {SET}-0 -- kvnode snapshot save - > backup.snap")
    host = kv.get(f"pod {SET}-0")["spec"]["nodeName"]
    revision = kv.get(f"statefulset {SET}")["status"]["updateRevision"]
    drain = f"kubectl drain {host} --pod-selector controller-revision-hash={revision}"
    assert "evicting pod" in kv.sh(f"{drain} --dry-run=server")


def test_existing_claim_rollback_and_unusable_volume(kv: Namespace) -> None:
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "2Gi"}}}
    kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    kv.apply(kind | {"metadata": {"name": "nfs"}, "spec": claim})
    kv.sh(guide("Network file systems")[0])
    kv.await_members(3)
    writer = Writer(kv)
    # The hooks would try the image first, and keep it from the pods.
    kv.sh(f"{UPGRADE.removesuffix(' --wait')} --no-hooks --set image.tag=missing")
    until(lambda: "Image" in kv.sh(f"kubectl get pod {SET}-2", check=False), "the failed rollout")
    kv.sh("helm rollback kv -n kv")
    kv.await_members(3)
    kv.sh(guide("Lost host")[0].partition("# or: ")[2])
    kv.await_members(3)
    kv.sh(f"kubectl exec {SET}-1 -- sh -c 'echo corrupt > /data/identity.json'")
    kv.sh(f"kubectl delete pod {SET}-1")
    until(lambda: "advice" in kv.sh(guide("Lost volume")[1], check=False), "the advice")
    writer.stop()


def test_disruption_budget_denies_a_second_eviction(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait")
    outcomes = []
    for pod in (f"{SET}-0", f"{SET}-1"):
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        command = f"kubectl create --raw /api/v1/namespaces/default/pods/{pod}/eviction -f -"
        outcomes.append(kv.sh(command, text=json.dumps(body), check=False))
    assert "Success" in outcomes[0]
    assert "TooManyRequests" in outcomes[1]


def test_restarted_pod_is_ready_while_dns_returns_its_old_address(kv: Namespace) -> None:
    """DNS keeps the old address for good here, so the test does not depend on timing."""
    kv.sh("helm install kv helm/kvnode --set tls.enabled=true --wait")
    name = f"{SET}-1.{SET}-headless.{kv.name}.svc.cluster.local"
    old = kv.get(f"pod {SET}-1")["status"]["podIP"]
    with (STATE / "Corefile").open("a") as corefile:
        corefile.write(f"{name}:53 {{\n hosts /dev/null {{\n  {old} {name}\n }}\n}}\n")
    until(lambda: "\t3600\t" in kv.sh(f"dig @127.0.0.1 {name}").replace(" ", "\t"), "CoreDNS")
    kv.sh(f"kubectl delete pod {SET}-1")
    began = time.monotonic()
    kv.await_members(3)
    print(f"ready after {time.monotonic() - began:.0f} s")
    assert kv.get(f"pod {SET}-1")["status"]["podIP"] != old
    assert kv.sh(f"dig +short @127.0.0.1 {name}").strip() == old


def test_recovery_from_one_volume(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --set readReplicas.enabled=true --wait")
    kv.kvnode("kv put kept yes")
    text = section("operations/disaster-recovery.md", "On Kubernetes")
    before, manifest, after = re.split(r"```(?:yaml)?\n", text)
    (kv.directory / "recover.yaml").write_text(manifest.replace("IMAGE", IMAGE))
    kv.sh(blocks(before)[0])
    recover, scale = blocks(after)
    # The command asks for the node's name on a terminal.
    kv.sh(re.sub(r"kubectl .* -it .*", rf"echo {SET}-0 | script -qec '\g<0>' /dev/null", recover))
    kv.sh(scale)
    kv.await_members(3, readers=1)
    for pod in (f"{SET}-2", f"{SET}-read-0"):
        assert kv.kvnode("kv get kept", pod) == "yes"
