"""A new release is closed, and an open one is closed without locking its clients out."""

import json
from typing import Any

import pytest

from tests.suites.deployment.live.cluster import (
    SET,
    UPGRADE,
    Namespace,
    Writer,
    edited,
    guide,
    previous_chart,
    until,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
OPEN = {"acl": {"enabled": False}, "peerSecret": {"generate": False}}
CHOICES = ("acl.enabled=true", "acl.enabled=false")
NO_PROOF = "did not prove the peer secret"


def start_agent(second: Namespace, kv: Namespace, name: str, secret: str = "") -> None:
    """Start an agent in another namespace. It reloads its secret, if it has one, from /tmp/secret."""
    agent = "exec kvnode agent --server=false --data-dir=/tmp/data --bind=0.0.0.0 --advertise=$IP"
    agent += f" --retry-join={SET}-0.{SET}-headless.{kv.name}"
    if secret:
        agent = f"printf '{secret}' > /tmp/secret; {agent} --peer-secret-file=/tmp/secret"
    address = {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
    second.start_pod(name, ["sh", "-c", agent], {"env": [address]})


def assert_closed(kv: Namespace, second: Namespace) -> None:
    """Check both ports from another namespace. This cluster enforces no NetworkPolicy."""
    kv.kvnode("kv put private classified")
    start_agent(second, kv, "outsider")
    until(lambda: NO_PROOF in second.sh("kubectl logs outsider"), "the rejection of the join")
    assert "outsider" not in kv.kvnode("members")
    address = f"--http-addr {SET}.{kv.name}:8500"
    for command in (f"kv get {address} private", f"kv put {address} private changed"):
        assert "denied" in second.kvnode(command, "outsider", check=False)
    token = f"--token {kv.app_token()}"
    assert second.kvnode(f"kv get {address} {token} private", "outsider") == "classified"


def state(kv: Namespace) -> list[Any]:
    objects = kv.get("statefulsets,pods -l app.kubernetes.io/component=server")
    return [(each["metadata"]["uid"], each["spec"]) for each in objects["items"]]


def names_both_choices(output: str) -> bool:
    return all(choice in output for choice in CHOICES)


def test_other_namespace_is_denied_on_both_ports(kv: Namespace, second: Namespace) -> None:
    kv.sh("helm install kv helm/kvnode --wait")
    assert_closed(kv, second)
    before = state(kv)
    kv.sh(UPGRADE)
    assert state(kv) == before
    kv.sh("helm uninstall kv --wait; helm install kv helm/kvnode --wait")
    assert kv.kvnode("kv get private") == "classified"


def argo_hook(kv: Namespace) -> str:
    """Run the hook that Argo CD renders without ``lookup``, and return its log once it has failed."""
    options = "--api-versions apps/v1/StatefulSet --show-only templates/secrets-job.yaml"
    render = f"helm template kv helm/kvnode -n kv {options}"
    kv.sh(f"{render} | kubectl apply -f -")
    kv.sh(f"kubectl wait --for=condition=Failed job/{SET}-secrets --timeout 5m")
    log = kv.sh(f"kubectl logs job/{SET}-secrets")
    kv.sh(f"{render} | kubectl delete -f -")
    return log


def test_open_release_is_stopped_and_then_closed_by_the_manual(
    kv: Namespace, second: Namespace
) -> None:
    kv.sh(f"helm install kv {previous_chart(kv, OPEN)} --wait")
    kv.await_members(3)
    anonymous = Writer(kv)
    before = state(kv)
    for helm in ("helm", "helm3"):
        assert names_both_choices(kv.sh(f"HELM={helm}; {UPGRADE}", check=False))
    assert names_both_choices(argo_hook(kv))
    assert state(kv) == before

    warn, denials, deny = guide("Enable ACLs")
    assert "allow-none" in kv.sh(warn)
    kv.await_members(3)
    assert "key:write on w/" in kv.sh(denials, check=False)
    with_token = Writer(kv)
    anonymous.stop()
    recent = f"{denials.strip()} --since 10s && echo none"
    until(lambda: kv.sh(recent, check=False).endswith("none\n"), "the last anonymous request")
    kv.sh(deny)
    kv.await_members(3)

    (require,) = guide("Add the peer secret")
    assert "not finalized" in kv.sh(require)
    kv.kvnode("operator upgrade finalize")
    start_agent(second, kv, "agent")
    until(lambda: "agent" in kv.kvnode("members"), "the agent without a secret")
    assert "agent has no peer secret" in kv.sh(require)
    second.sh("kubectl delete pod agent")

    def has_left() -> bool:
        kv.kvnode("force-leave agent", check=False)  # it fails while the agent counts as reachable
        return "agent" not in kv.kvnode("operator raft list-peers")

    until(has_left, "the agent's removal")
    secret = kv.secret(f"{SET}-peer-secret", "secret").split()[-1]
    start_agent(second, kv, "updated", rf"{secret}\nallow-none")
    until(lambda: "updated" in kv.kvnode("members"), "the agent with the secret")
    assert "removed allow-none" in kv.sh(require)

    def peer_secret_uses() -> set[str]:
        url = f"{kv.get(f'service {SET}')['spec']['clusterIP']}:8500/settings"
        token = kv.secret(f"{SET}-acl", "management")
        members = json.loads(kv.sh(f"curl -sSf -H X-Consul-Token:{token} {url}"))
        return {each["Settings"].get("peer_secret_use") for each in members if each["Server"]}

    until(lambda: peer_secret_uses() == {"required"}, "the required secret")
    assert_closed(kv, second)
    with_token.stop()
    assert (anonymous.failed, with_token.failed) == (0, 0)


def test_reinstall_on_open_volumes_is_stopped_before_any_pod(kv: Namespace) -> None:
    kv.sh(f"helm install kv {previous_chart(kv, OPEN)} --wait --set replicas=1")
    kv.kvnode("kv put kept yes")
    kv.sh(f"helm uninstall kv --wait; kubectl wait --for=delete pod/{SET}-0 --timeout 5m")
    install = "helm install kv helm/kvnode --wait --set replicas=1"
    assert names_both_choices(kv.sh(install, check=False))
    assert state(kv) == []
    assert "this release is open" in kv.sh(f"helm uninstall kv; {install},acl.enabled=false")
    assert kv.kvnode("kv get kept") == "yes"


def test_pods_without_their_statefulset_gain_an_optional_secret(kv: Namespace) -> None:
    kv.sh(f"helm install kv {previous_chart(kv, OPEN)} --wait --set replicas=1")
    kv.sh(f"kubectl delete statefulset {SET} --cascade=orphan")
    kv.sh(f"{UPGRADE} --set acl.enabled=false")
    assert kv.secret(f"{SET}-peer-secret", "secret").startswith("allow-none")


def test_kubectl_apply_stops_at_the_first_pod(kv: Namespace) -> None:
    kv.sh(f"helm template kvnode {previous_chart(kv, OPEN)} -n kv --no-hooks | kubectl apply -f -")
    kv.await_ready("kvnode")
    kv.kvnode("kv put kept yes", "kvnode-0")
    others = [kv.get(f"pod kvnode-{n}")["metadata"]["uid"] for n in (0, 1)]
    kv.sh("kubectl apply -k k8s/base")
    until(lambda: names_both_choices(kv.sh("kubectl logs kvnode-2", check=False)), "the message")
    assert [kv.get(f"pod kvnode-{n}")["metadata"]["uid"] for n in (0, 1)] == others
    get = f"curl -sS {kv.get('service kvnode')['spec']['clusterIP']}:8500/kv/kept"
    assert kv.sh(get) == "yes"

    overlay = "{resources: [k8s/base], components: [k8s/components/acl-warn]}"
    for text, response in ((overlay, "yes"), (edited(overlay, "warn", "deny"), "denied")):
        (kv.directory / "kustomization.yaml").write_text(text)
        kv.sh("kubectl apply -k .")
        kv.await_ready("kvnode")
        kv.sh("kubectl wait --for=delete job/kvnode-acl --timeout 10m")
        assert response in kv.sh(get)
    assert kv.kvnode(f"kv get --token {kv.app_token('kvnode')} kept", "kvnode-0") == "yes"
