"""Cause the faults of the alert runbook, and diagnose them with its ``kubectl`` commands."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvnode.common.tls import authority
from tests.suites.deployment.live.cluster import (
    PATIENCE_S,
    SET,
    Namespace,
    Writer,
    edited,
    guide,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


def await_event(kv: Namespace, command: str, event: str) -> Any:
    """Repeat a command that searches a log until it prints the event, and return the last one."""

    def matches() -> list[str]:
        return [line for line in kv.sh(command, check=False).splitlines() if f'"{event}"' in line]

    return json.loads(until(matches, event)[-1])


@contextmanager
def frozen_volume(kv: Namespace, pod: str) -> Iterator[None]:
    """Block all writes to the file system of a pod's claim."""
    volume = kv.get(f"pvc data-{pod}")["spec"]["volumeName"]
    path = kv.get(f"pv {volume}")["spec"]["local"]["path"]
    # For an ordinary directory, fsfreeze would freeze the machine's own file system.
    kv.sh(f"mountpoint {path} && fsfreeze --freeze {path}")
    try:
        yield
    finally:
        kv.sh(f"fsfreeze --unfreeze {path}")


def test_connection_and_security_alerts_of_a_production_release(kv: Namespace) -> None:
    kv.sh(f"{guide('Production')[0].strip()} --set replicas=1")
    connect = f"PATH=$PATH:{Path(sys.executable).parent}\n{guide('Connect')[0]}"
    ui = "curl -sSf --cacert ca.crt https://localhost:8500/ui/"
    output = kv.sh(f"{connect}kvnode acl policy list\n{ui}")
    assert all(text in output for text in ("Healthy", "global-management", "<html")), output
    assert (kv.directory / "management-token").stat().st_mode & 0o077 == 0

    await_event(kv, guide("KvnodeCertificateExpires")[0], "certificate_loaded")
    (peers,), (reloads,) = guide("KvnodePeerRefused"), guide("KvnodeCertificateRefused")
    # A container cannot have its own wall clock, so that command runs only without its fault.
    for command in (peers, reloads, *guide("KvnodeAclsBypassable"), *guide("KvnodeClockSkew")):
        assert kv.sh(command, check=False) == ""

    domain = f"{SET}-headless.{kv.name}"
    agent = f"kvnode agent --data-dir=/tmp/data --bind=0.0.0.0 --retry-join={SET}-0.{domain}"
    tls = "--tls-cert-file=/tls/tls.crt --tls-key-file=/tls/tls.key --tls-ca-file=/tls/ca.crt"
    tls += f" --advertise=other.{domain} --peer-secret-file=/tmp/secret"
    for lack, options in (("tls", ""), ("secret", tls)):
        kv.start_pod(
            lack, ["sh", "-c", f"kvnode tls secret > /tmp/secret && exec {agent} {options}"],
            {"volumeMounts": [{"name": "tls", "mountPath": "/tls"}]},
            volumes=[{"name": "tls", "secret": {"secretName": f"{SET}-tls"}}],
        )  # fmt: skip
        event = await_event(kv, peers, f"peer_{lack}_refused")
        assert event["host"] == kv.get(f"pod {lack}")["status"]["podIP"]
        kv.sh(f"kubectl delete pod {lack}")

    patch = json.dumps({"stringData": {"tls.key": authority.make_ca().key.decode()}})
    kv.sh(f"kubectl patch secret {SET}-tls --patch-file /dev/stdin", text=patch)
    kv.sh(f"kubectl annotate pod {SET}-0 key=changed")  # makes the kubelet update the files sooner
    assert "tls.key" in await_event(kv, reloads, "reload_refused")["error"]
    assert kv.accepts_value(1), "the node must still use the old certificate"


def test_failed_backup_job_reports_its_full_claim(kv: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait --set replicas=1,backup.enabled=true,backup.size=4Mi")
    address = kv.get(f"pod {SET}-0")["status"]["podIP"]
    put = f"curl -sSf -H X-Consul-Token:{kv.app_token()} -T - {address}:8500/v1/kv/$n"
    kv.sh(f"for n in $(seq 10); do head -c 500000 /dev/urandom | {put}; done")
    kv.sh(f"kubectl create job --from=cronjob/{SET}-backup full")
    kv.sh(f"kubectl wait --for=condition=Failed job/full --timeout={PATIENCE_S}s")
    assert "No space left" in kv.sh(guide("KvnodeBackupJobFailed")[0])


def test_open_peer_port_hung_disk_and_rolled_back_volume(kv: Namespace) -> None:
    values = "'extraArgs={--peer-secret=allow-none}'"
    kv.sh(f"helm install kv helm/kvnode --wait --set {values}")
    kv.await_members(3)
    await_event(kv, guide("KvnodeAclsBypassable")[0], "peer_port_unprotected")
    _, *rows = kv.sh(guide("KvnodeMajorityOnOneHost")[0]).splitlines()
    for ordinal, row in zip(range(3), rows, strict=True):
        assert kv.get(f"pod {SET}-{ordinal}")["spec"]["nodeName"] in row.split()

    def on(pod: str, command: str) -> str:
        return edited(command, f"{SET}-0", pod)

    writer = Writer(kv, kv.secret(f"{SET}-acl", "management"))
    slow = kv.leader()
    with frozen_volume(kv, slow):
        stalled = await_event(kv, on(slow, guide("KvnodeSlowDisk")[0]), "disk_stalled")
    until(lambda: kv.leader() != slow, "another leader")
    elected = await_event(kv, on(kv.leader(), guide("KvnodeLeaderChanges")[0]), "became_leader")
    assert elected["term"] > stalled["term"]
    writer.stop()

    # A copy of a running node exits before it causes a conflict, so one pod is rolled back instead.
    pod, identity = f"{SET}-2", "/data/identity.json"
    kv.sh(f"kubectl exec {pod} -- cat {identity} > old.json; kubectl delete pod {pod}")
    kv.await_members(3)
    kv.sh(f"kubectl exec -i {pod} -- tee {identity} < old.json; kubectl delete pod {pod}")
    # The alert names whichever peer the rejected process reaches first.
    (command,) = guide("KvnodeIdentityConflict")
    either = f"{command.strip()} || {on(f'{SET}-1', command)}"
    conflict = await_event(kv, either, "identity_conflict_seen")
    assert conflict["name"] == pod
    until(
        lambda: kv.get(f"pod {pod}")["status"].get("podIP") == conflict["host"], "the pod's address"
    )


def test_pod_moves_once_its_lost_host_is_deleted(kv: Namespace) -> None:
    """The lost host is a Node without a kubelet, because concurrent tests need the real ones."""
    kv.sh("helm install kv helm/kvnode --wait")
    writer = Writer(kv)
    pod, host = f"{SET}-1", f"lost-{kv.name}"
    node = {"apiVersion": "v1", "kind": "Node"}
    kv.apply(node | {"metadata": {"name": host}, "spec": {"unschedulable": True}})
    with kv.unschedulable(pod):
        until(lambda: "Pending" in kv.sh(f"kubectl get pod {pod}", check=False), "the new pod")
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod}}
        kv.sh("kubectl create -f -", text=json.dumps(binding | {"target": node | {"name": host}}))
    (status,) = guide("Failures on Kubernetes")
    until(lambda: "unreachable" in kv.sh(status, check=False), "the report of the lost pod")
    assert kv.get(f"pod {pod}")["spec"]["nodeName"] == host
    kv.sh(edited(guide("Lost host")[0], "HOST", host))
    kv.await_members(3)
    until(lambda: "Healthy" in kv.sh(status, check=False), "a healthy cluster")
    writer.stop(pod)
