"""Scaling with half-full volumes, a blocked peer port, and service names in a pod's resolver."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.suites.deployment.live.cluster import (
    SET,
    STATE,
    UPGRADE,
    Namespace,
    guide,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
INSTALL = "helm install kv helm/kvnode --wait"


def test_returning_pods_accept_writes_on_half_full_volumes(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set persistence.perPod.size=256Mi")
    address = kv.get(f"service {SET}")["spec"]["clusterIP"]
    put = f"curl -sS --fail-with-body -H X-Consul-Token:{kv.app_token()} -T - {address}:8500/v1/kv"
    batch = 0
    while int(kv.sh(f"kubectl exec {SET}-2 -- df --output=pcent /data").split()[1][:-1]) < 49:
        batch += 1
        kv.sh(f"for n in $(seq 10); do head -c 500000 /dev/urandom | {put}/{batch}/$n; done")
    for replicas in (1, 3):
        kv.sh(f"{UPGRADE} --set replicas={replicas}")
        kv.await_members(replicas)
    kv.sh(f"for n in $(seq 60); do echo x | {put}/after/$n; done")
    assert kv.sh(f"kubectl exec {SET}-2 -- sh -c 'ls -A /data/set-aside-*'") == ""


@contextmanager
def blocked_peer_port(kv: Namespace, pod: str) -> Iterator[None]:
    """Drop the Raft traffic to and from a pod on its host, as a NetworkPolicy would."""
    found = kv.get(f"pod {pod}")
    iptables = f"nsenter --net=/run/netns/{found['spec']['nodeName']} iptables --wait"
    rule = f"{found['status']['podIP']} -p tcp --dport 8300 -j DROP"
    commands = f"for side in -s -d; do {iptables} ACTION FORWARD $side {rule}; done"
    kv.sh(commands.replace("ACTION", "--insert"))
    try:
        yield
    finally:
        kv.sh(commands.replace("ACTION", "--delete"))


def test_pod_without_a_leader_leaves_the_service_only_if_others_have_one(kv: Namespace) -> None:
    def readiness() -> list[tuple[str, str]]:
        """Return each pod's readiness, and the time of its last change."""
        pods = kv.get("pods -l app.kubernetes.io/component=server")["items"]
        conditions = [each for pod in pods for each in pod["status"]["conditions"]]
        return [(c["status"], c["lastTransitionTime"]) for c in conditions if c["type"] == "Ready"]

    def has_outlasted_the_probe() -> bool:
        address = kv.get(f"pod {SET}-0")["status"]["podIP"]
        lost = re.search(r"no leader known for (\d+)", kv.sh(f"curl -s {address}:8500/health"))
        return lost is not None and int(lost[1]) > 50

    kv.sh(INSTALL)
    kv.await_members(3)
    before = readiness()
    with blocked_peer_port(kv, f"{SET}-2"):
        until(lambda: readiness()[2][0] == "False", "the partitioned pod to leave")
        with blocked_peer_port(kv, f"{SET}-1"):
            until(has_outlasted_the_probe, "a long outage")
            assert readiness()[:2] == before[:2]
            assert readiness()[2][0] == "True"
    kv.await_members(3)


def test_pod_resolves_a_service_whose_address_is_a_host_name(kv: Namespace) -> None:
    kv.sh(f"{INSTALL} --set replicas=1,dnsService.enabled=true")
    address = kv.get(f"service {SET}-dns")["spec"]["clusterIP"]
    with (STATE / "Corefile").open("a") as corefile:
        corefile.write(guide("DNS and synced Services")[0].replace("10.96.0.53", address))
    kv.kvnode(f"services register --name short --address {SET}-dns.{kv.name}")
    for name, ip in (("consul", kv.get(f"pod {SET}-0")["status"]["podIP"]), ("short", address)):
        getent = f"kubectl exec {SET}-0 -- getent hosts {name}.service.consul"
        assert until(lambda c=getent: kv.sh(f"{c} || true"), name).split()[0] == ip
