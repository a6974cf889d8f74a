"""Run the commands in the comments of the manifests under ``k8s``."""

from __future__ import annotations

import re

import pytest
import yaml

from tests.suites.deployment.live.cluster import Namespace, example, until
from tests.support.deployment.charts import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


def test_post_and_get(kv: Namespace) -> None:
    output = kv.sh(example("examples/post-and-get"))
    assert output.count("No data posted yet") == 1
    assert output.count("Data stored on this pod: Hey there!") == 2
    kv.await_ready("kubia")
    assert kv.kvnode("kv get --http-addr localhost:8080 note", "kubia-4") == "Hey there!"


def test_post_and_get_peers(kv: Namespace) -> None:
    assert kv.sh(example("examples/post-and-get-peers")).count(": The sun is shining") == 3


def test_web_storage(kv: Namespace) -> None:
    assert "<h1>web</h1>" in kv.sh(example("examples/web-storage"))


def test_configmap(kv: Namespace) -> None:
    assert "app.toml = " in kv.sh(example("examples/configmap"))


def test_configuration_and_load_test(kv: Namespace) -> None:
    kv.sh(example("examples/configuration"))
    logs = "kubectl logs deployment/shop -c shop"
    until(lambda: "green: hello" in kv.sh(logs), "the new configuration")
    assert "keys hold their acknowledged writes" in kv.sh(example("load-test"))


def test_consul_manifest(kv: Namespace) -> None:
    """The pods share one claim and advertise IP addresses, which then all change."""
    kv.sh(f"kubectl label namespace {kv.name} pod-security.kubernetes.io/enforce-")
    _, claim = yaml.safe_load_all((ROOT / "k8s/examples/consul/volume.yaml").read_text())
    del claim["spec"]["volumeName"], claim["spec"]["storageClassName"]  # there is no NFS server
    kv.apply(claim)
    kv.sh("kubectl apply -f k8s/examples/consul/consul.yaml")
    consul = "kubectl exec consul-0 -- consul"

    def is_formed() -> bool:
        output = kv.sh(f"{consul} members; {consul} operator raft list-peers", check=False)
        return output.count("alive") == 3 and "leader" in output

    until(is_formed, "three members")
    assert "Moved Permanently" in kv.sh(f"curl {kv.get('pod consul-0')['status']['podIP']}:8500")
    kv.sh(f"{consul} kv put x y; kubectl delete pod consul-0 consul-1 consul-2")
    until(is_formed, "three members at new addresses")
    assert kv.sh(f"{consul} kv get x").strip() == "y"
    manifest = (ROOT / "k8s/examples/consul/consul.yaml").read_text()
    kv.sh("".join(re.findall(r"(?m)^#   (.*\n)", manifest)))
    kv.sh("kubectl wait --for=delete pod/consul-1 pod/consul-2 --timeout 5m")
    kv.sh(f"{consul} kv put x z; kubectl scale statefulset consul --replicas 3")
    until(is_formed, "three members after scaling down and up")
