"""Run the commands in the comments of the manifests under ``k8s``, also after an edit."""

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from kvnode.common.tls import authority
from tests.suites.deployment import containers
from tests.suites.deployment.live.cluster import (
    PATIENCE_S,
    SCRIPT,
    Namespace,
    example,
    guide,
    until,
)
from tests.support.deployment.charts import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]


def limit_values(kv: Namespace, file: str) -> None:
    """Edit a StatefulSet so that its nodes reject values above 1 KiB."""
    kv.edit(file, "- agent\n", "- agent\n            - --value-bytes-max=1Ki\n")


def test_post_and_get(kv: Namespace) -> None:
    output = kv.sh(example("examples/post-and-get"))
    assert output.count("No data posted yet") == 1
    assert output.count("Data stored on this pod: Hey there!") == 2
    kv.await_ready("kubia")
    assert kv.kvnode("kv get --http-addr localhost:8080 note", "kubia-4") == "Hey there!"
    kv.edit("examples/post-and-get/kubia.yaml", "--root-key=note", "--root-key=memo")
    assert kv.sh(example("examples/post-and-get")).count("No data posted yet") == 1
    assert kv.kvnode("kv get --http-addr localhost:8080 memo", "kubia-1") == "Hey there!"


def test_post_and_get_peers(kv: Namespace) -> None:
    assert kv.sh(example("examples/post-and-get-peers")).count(": The sun is shining") == 3
    kv.edit("examples/post-and-get/kubia.yaml", "--root-key=note", "--root-key=memo")
    assert kv.sh(example("examples/post-and-get-peers")).count(": The sun is shining") == 3
    assert kv.kvnode("kv get --http-addr localhost:8080 memo", "kubia-0") == "The sun is shining"


def test_web_storage(kv: Namespace) -> None:
    assert "<h1>web</h1>" in kv.sh(example("examples/web-storage"))
    limit_values(kv, "examples/web-storage/web.yaml")
    *canary, finish = example("examples/web-storage").splitlines()
    assert "<h1>web</h1>" in kv.sh("\n".join(canary))
    assert [kv.accepts_value(2000, pod) for pod in ("web-0", "web-2")] == [True, False]
    kv.sh(finish)
    kv.await_ready("web")
    assert not kv.accepts_value(2000, "web-0")


def test_configmap(kv: Namespace) -> None:
    assert "app.toml = " in kv.sh(example("examples/configmap"))
    edits = [
        ("app.env", "colour=blue", "colour=green\ncity=Zürich West\ndb.host=x\nlog-level=y"),
        ("kustomization.yaml", "datacenter=blue", "datacenter=west"),
        ("files/app.toml", "= 30", "= 45"),
        ("settings/20-limits.json", "1048576", "1024"),
    ]
    for file, old, new in edits:
        kv.edit(f"examples/configmap/{file}", old, new)
    output = kv.sh(example("examples/configmap"))
    assert all(
        text in output for text in ("green", "Zürich West", "db.host = x", "log-level = y")
    ), output
    assert "timeout = 45" in kv.kvnode("kv get app/files/app.toml", "config-0")
    assert not kv.accepts_value(2000, "config-0")
    assert "west" in kv.sh("kubectl exec config-0 -- consul catalog datacenters")
    for file, old, new in edits:
        kv.edit(f"examples/configmap/{file}", new, old)
    assert "colour = blue" in kv.sh(example("examples/configmap"))
    kv.sh("kubectl delete -k k8s/examples/configmap --ignore-not-found")


def test_configuration_and_load_test(kv: Namespace) -> None:
    kv.sh(example("examples/configuration"))
    logs = "kubectl logs deployment/shop -c shop"
    until(lambda: "green: hello" in kv.sh(logs), "the new configuration")
    kv.edit("examples/configuration/shop.yaml", "$COLOUR: ", "$COLOUR says ")
    limit_values(kv, "base/statefulset.yaml")
    kv.sh(example("examples/configuration"))
    until(lambda: "green says hello" in kv.sh(logs, check=False), "the edited application")
    assert not kv.accepts_value(2000, "kvnode-0")

    kv.edit("load-test/job.yaml", "--duration=60", "--duration=10")
    assert "keys hold their acknowledged writes" in kv.sh(example("load-test"))
    kv.edit("load-test/job.yaml", "parallelism: 1", "parallelism: 2")
    kv.edit("load-test/job.yaml", "--connections=32", "--connections=2")
    assert "keys hold their acknowledged writes" in kv.sh(example("load-test"))
    kv.job_log("job/kvnode-load-test")
    assert kv.get("job kvnode-load-test")["status"]["succeeded"] == 2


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
    limit_values(kv, "examples/consul/consul.yaml")
    kv.sh("kubectl apply -f k8s/examples/consul/consul.yaml")
    kv.await_ready("consul")
    until(is_formed, "three members after the edit")
    assert kv.sh(f"{consul} kv get x").strip() == "z"
    assert not kv.accepts_value(2000, "consul-0")


def adapt_overlay(kv: Namespace, overlay: str) -> None:
    """Replace what the test cluster lacks: an NFS server, a registry, operators and CPUs."""
    folder = f"overlays/{overlay}"
    match overlay:
        case "minikube":
            kv.sh(f"kubectl label namespace {kv.name} pod-security.kubernetes.io/enforce-")
            kv.edit(f"{folder}/volumes.yaml", "path: /data", f"path: {kv.directory}")
            kv.edit(f"{folder}/volumes.yaml", "namespace: default", f"namespace: {kv.name}")
            kv.edit(f"{folder}/volumes.yaml", "name: kvnode-", f"name: {kv.name}-")
        case "nfs":
            late = "volumeBindingMode: WaitForFirstConsumer\nreclaimPolicy"
            kv.edit(f"{folder}/storageclass.yaml", "reclaimPolicy", late)
        case "nfs-shared":
            kv.edit(f"{folder}/claim.yaml", 'storageClassName: ""\n  volumeName: kvnode-data', "")
        case "production":
            kv.define_kinds("monitoring.coreos.com", "ServiceMonitor", "PrometheusRule")
            kv.define_kinds("cert-manager.io", "Certificate")
            kv.edit(f"{folder}/kustomization.yaml", "namespace: kvnode", f"namespace: {kv.name}")
            kv.edit(f"{folder}/kustomization.yaml", "fast-ssd", "standard")
            kv.edit(f"{folder}/kustomization.yaml", "registry.example/", "")
            kv.edit(f"{folder}/statefulset.yaml", 'cpu: "1"', "cpu: 100m")
            request = yaml.safe_load((ROOT / "k8s/components/tls/certificate.yaml").read_text())
            names = [
                name.replace(".kvnode.svc", f".{kv.name}.svc")
                for name in request["spec"]["dnsNames"]
            ]
            ca = authority.make_ca()
            pair = authority.make_certificate(ca, "kvnode", names)
            for name, content in (
                ("ca.crt", ca.cert),
                ("tls.crt", pair.cert),
                ("tls.key", pair.key),
            ):
                (kv.directory / name).write_bytes(content)
            kv.sh("kubectl create secret generic kvnode-tls --from-file ca.crt,tls.crt,tls.key")


@pytest.mark.parametrize("overlay", sorted(path.name for path in ROOT.glob("k8s/overlays/*")))
def test_overlay(kv: Namespace, overlay: str) -> None:
    adapt_overlay(kv, overlay)
    apply = f"kubectl apply -k k8s/overlays/{overlay}; kubectl rollout status statefulset kvnode"
    kv.sh(apply)
    assert kv.accepts_value(2000, "kvnode-0")
    limit_values(kv, "base/statefulset.yaml")
    kv.sh(apply)
    assert not kv.accepts_value(2000, "kvnode-0")
    assert len(kv.kvnode("kv get sized", "kvnode-0")) == 2000


def load_node_image(name: str, directory: Path) -> None:
    """Give the hosts an image with Debian's Node.js under this name, because they reach no registry."""
    (directory / "Dockerfile").write_text(
        f"FROM {containers.BASE_NAME}\n"
        "RUN apt-get update && apt-get install --yes --no-install-recommends nodejs\n"
    )
    image = f"docker.io/library/{name}"
    archive = str(directory / "node.tar")
    build = ("build", "--format=docker", *containers.build_options())
    containers.podman(*build, "--tag", image, str(directory), timeout_s=PATIENCE_S)
    containers.podman("save", "--output", archive, image, timeout_s=PATIENCE_S)
    subprocess.run([SCRIPT, "load", archive], check=True)


def test_application_uses_a_production_release_from_another_namespace(
    kv: Namespace, second: Namespace, tmp_path_factory: pytest.TempPathFactory
) -> None:
    manifest = "examples/application/notes.yaml"
    (image,) = re.findall(r"image: (.*)", (ROOT / "k8s" / manifest).read_text())
    load_node_image(image, tmp_path_factory.mktemp("image"))
    kv.sh(guide("Production")[0])
    kv.edit(manifest, ".kv.svc", f".{kv.name}.svc")
    (publish,) = guide("1. Publish the CA's certificate")
    (create_token,) = guide("2. Create the application's token")
    (deploy,) = guide("3. Deploy the application")
    for block in (publish.removeprefix("kubectl create namespace notes\n"), create_token, deploy):
        output = kv.sh(block.replace("-n notes", f"-n {second.name}"))
    assert "hello" in output
    assert kv.kvnode("kv get notes/latest") == "hello"
    assert [list(each["data"]) for each in second.get("secrets")["items"]] == [["token"]]
    assert "PRIVATE KEY" not in second.sh("kubectl get configmaps -o yaml")
    token = second.secret("kvnode-token", "token").strip()
    assert "denied" in kv.kvnode(f"kv put --token {token} other x", check=False)
