"""The plain manifests match the chart, and the agent accepts their arguments."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.server.config.loading import LoadedConfig, load
from tests.support.deployment.charts import (
    KUBECTLS,
    KUBERNETES,
    LOADER,
    ROOT,
    Object,
    environment,
    expanded,
    kustomized,
    labels_of,
    parsed,
    pod_specs,
    render,
    run,
    schema_errors,
    the,
    tool,
)

pytestmark = pytest.mark.integration

FOLDERS = sorted(
    str(path.parent.relative_to(ROOT / "k8s"))
    for path in (ROOT / "k8s").rglob("kustomization.yaml")
    if "components" not in path.parts
)
PLAIN = sorted(
    str(path.relative_to(ROOT / "k8s"))
    for path in (ROOT / "k8s" / "examples").rglob("*.yaml")
    if not (path.parent / "kustomization.yaml").exists() or path.name == "volumes-by-hand.yaml"
)
HELM_LABELS = {"helm.sh/chart", "app.kubernetes.io/managed-by", "app.kubernetes.io/version"}
GENERATED = {
    "acl": "Registers the generated tokens and their policies in the cluster.",
    "secrets": "Generates the tokens and the peer secret, and stops ACLs that would lock clients out.",
    "peer-secret": "Removes allow-none from the peer secret, once that is safe.",
}
"""The files of the base that are generated, and their purposes."""
CHOICES = {
    "acl-deny": {"enabled": True},
    "acl-warn": {"enabled": True, "defaultPolicy": "warn"},
    "acl-disabled": {"enabled": False},
}


def objects_in(place: str, kubectl: str = "kubectl-1.37") -> list[Object]:
    if place.endswith(".yaml"):
        return parsed((ROOT / "k8s" / place).read_text())
    return parsed(kustomized(kubectl, place))


def test_manifests_are_found() -> None:
    assert len(FOLDERS) >= 8
    assert len(PLAIN) >= 3


# -- the same cluster -------------------------------------------------------------------------------


def chart(values: dict[str, Any]) -> dict[str, Object]:
    """Return the chart's objects by kind and name, without the second policy that only a hook needs."""
    objects = by_name(render("helm-4", values, crds=()))
    del objects["NetworkPolicy/kvnode-jobs-hook"]
    return objects


def by_name(objects: list[Object]) -> dict[str, Object]:
    """Strip what only Helm needs, the hashes of Jobs, and the namespace, which ``kubectl apply`` sets."""
    for o in objects:
        metadata = o["metadata"]
        metadata["name"] = re.sub("-[0-9a-f]{8}$", "", metadata["name"])
        metadata["labels"] = {k: v for k, v in labels_of(o).items() if k not in HELM_LABELS}
        metadata.pop("annotations", None)
        for part in (metadata, *o.get("subjects", ())):
            part.pop("namespace", None)
    return {f"{o['kind']}/{o['metadata']['name']}": o for o in objects}


class BlockDumper(yaml.SafeDumper):
    """Writes strings of several lines as blocks."""

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(tag, value, "|" if "\n" in value else style)


@pytest.mark.parametrize("name", GENERATED)
def test_jobs_of_the_base_are_generated_from_the_chart(
    name: str, request: pytest.FixtureRequest
) -> None:
    objects = chart({})
    own = [o for key, o in objects.items() if key.endswith(f"/kvnode-{name}")]
    text = yaml.dump_all(own, Dumper=BlockDumper, width=120, sort_keys=False)
    text = text.replace(f"image: kvnode:{__version__}", "image: kvnode")
    text = (
        f"# {GENERATED[name]}\n"
        "# Generated from the chart: pytest -m integration tests/suites/deployment/test_manifests.py "
        f"--rewrite-golden\n{text}"
    )
    path = ROOT / f"k8s/base/{name}.yaml"
    if request.config.getoption("--rewrite-golden", default=False):
        path.write_text(text)
    assert text == path.read_text()


@pytest.mark.parametrize("kubectl", KUBECTLS)
def test_base_matches_the_chart_defaults(kubectl: str) -> None:
    assert by_name(objects_in("base", kubectl)) == chart({})


def with_component(place: str, component: str, kubectl: str, directory: Path) -> list[Object]:
    shutil.copytree(ROOT / "k8s", directory / "k8s")
    overlay = {"resources": [f"k8s/{place}"], "components": [f"k8s/components/{component}"]}
    (directory / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    done = run(kubectl, "kustomize", str(directory))
    assert done.returncode == 0, done.stderr
    return parsed(done.stdout)


@pytest.mark.parametrize("kubectl", KUBECTLS)
@pytest.mark.parametrize("component", CHOICES)
def test_acl_component_matches_its_values(component: str, kubectl: str, tmp_path: Path) -> None:
    built = by_name(with_component("base", component, kubectl, tmp_path))
    expected = chart({"acl": CHOICES[component]})
    # The Role also names the Secret of the applications' token if that is not generated.
    del built["Role/kvnode-secrets"], expected["Role/kvnode-secrets"]
    assert built == expected


@pytest.mark.parametrize("component", CHOICES)
@pytest.mark.parametrize("place", [each for each in FOLDERS if each.startswith("overlays/")])
def test_acl_component_fits_each_overlay(place: str, component: str, tmp_path: Path) -> None:
    text = json.dumps(with_component(place, component, "kubectl-1.37", tmp_path))
    assert not re.search("lockout-error|STARTUP_ERROR", text)
    assert ('"name": "kvnode-acl"' in text) is (component != "acl-disabled")


def test_node_accepts_the_message_that_the_secrets_job_leaves_for_it() -> None:
    job = by_name(objects_in("base"))["Job/kvnode-secrets"]
    arguments = job["spec"]["template"]["spec"]["containers"][0]["args"]
    message = dict(word.partition("=")[::2] for word in arguments)["--lockout-error"]
    assert load(["--dev"], {"KVNODE_STARTUP_ERROR": message}).config.startup_error == message


@pytest.mark.parametrize("kubectl", KUBECTLS)
@pytest.mark.parametrize("folder", FOLDERS)
def test_kustomize_versions_produce_the_same_objects(folder: str, kubectl: str) -> None:
    assert objects_in(folder, kubectl) == objects_in(folder)


@pytest.mark.parametrize("version", KUBERNETES)
@pytest.mark.parametrize("place", FOLDERS + PLAIN)
def test_objects_match_the_kubernetes_schemas(place: str, version: str) -> None:
    assert schema_errors(objects_in(place), version) == []


# -- agent arguments --------------------------------------------------------------------------------


def agents() -> list[Any]:
    """Return the files with a container that runs ``kvnode agent``, without running any tool."""
    return [
        pytest.param(path, id=str(path.relative_to(ROOT / "k8s")))
        for path in sorted((ROOT / "k8s").rglob("*.yaml"))
        if any("args" in container for container in containers(path))
    ]


def containers(path: Path) -> list[Object]:
    return [
        container
        for document in yaml.load_all(path.read_text(), LOADER)
        if document and document["kind"] == "StatefulSet"
        for container in document["spec"]["template"]["spec"].get("containers", [])
    ]


def load_args(file: Path, pod: str, folder: Path) -> LoadedConfig:
    (container,) = containers(file)
    words = expanded(
        container, POD_NAME=pod, PODNAME=pod, POD_NAMESPACE="default", NAMESPACE="default",
        PODIP="10.0.0.7", LOG_FORMAT="json",
    )  # fmt: skip
    assert words[0] == "agent"
    for mount in ("/etc/kvnode", "/consul/config"):
        words = [word.replace(mount, str(folder)) for word in words]
    return load(words[1:], {})


def test_agent_manifests_are_found() -> None:
    assert len(agents()) >= 5


@pytest.mark.parametrize("file", agents())
def test_agent_accepts_the_arguments(file: Path, tmp_path: Path) -> None:
    loaded = load_args(file, "kvnode-0", tmp_path)
    assert loaded.config.client == "0.0.0.0"
    assert loaded.config.data_dir.startswith("/")


def test_a_hand_written_consul_manifest_comes_up_as_three_servers(tmp_path: Path) -> None:
    """The arguments are unchanged, so the agent must accept every Consul flag."""
    loaded = load_args(ROOT / "k8s/examples/consul/consul.yaml", "consul-1", tmp_path)
    config = loaded.config
    assert config.bootstrap_expect == 3
    assert config.advertise == "10.0.0.7"
    assert config.retry_join == tuple(
        f"consul-{n}.consul.default.svc.cluster.local" for n in range(3)
    )
    assert (config.data_dir, config.log_file) == ("/consul/data", "/consul/log")
    assert config.http_port == 8500
    assert config.peer_port == 8300


def test_consul_manifest_names_the_cluster_by_its_service() -> None:
    (container,) = containers(ROOT / "k8s/examples/consul/consul.yaml")
    variables = {each["name"]: each.get("value") for each in container["env"]}
    hosts = ClusterHosts([variables["KVNODE_CLUSTER_HOSTS"]], ["consul-1"])
    assert hosts.includes("consul:8500")
    assert not hosts.includes("consul-1.consul:8500")


def test_compose_alias_names_the_cluster_and_published_ports_name_nodes() -> None:
    for name, service in yaml.safe_load((ROOT / "compose.yaml").read_text())["services"].items():
        hosts = ClusterHosts([service["environment"]["KVNODE_CLUSTER_HOSTS"]], [name])
        assert service["networks"]["default"]["aliases"] == ["kvnode"]
        assert hosts.includes("kvnode:8500")
        assert not any(hosts.includes(f"{host}:8500") for host in (name, "localhost", "127.0.0.1"))


@pytest.mark.parametrize("kubectl", KUBECTLS)
def test_the_files_of_the_configmap_example_are_settings(kubectl: str, tmp_path: Path) -> None:
    objects = objects_in("examples/configmap", kubectl)
    settings = next(
        o for o in objects if o["kind"] == "ConfigMap" and "node-settings" in o["metadata"]["name"]
    )
    for name, text in settings["data"].items():
        (tmp_path / name).write_text(text)
    config = load_args(ROOT / "k8s/examples/configmap/node.yaml", "config-0", tmp_path).config
    assert config.log_level == "debug"
    assert config.value_bytes_max == 1 << 20
    assert config.log_format == "json"


def test_documented_patches_pin_a_volume_and_reserve_it_for_its_claim() -> None:
    text = (ROOT / "k8s/examples/web-storage/volumes-by-hand.yaml").read_text()
    volume = yaml.safe_load(text)["items"][0]
    volume["spec"]["claimRef"] = {"name": "www-web-1", "uid": "1", "resourceVersion": "2"}
    command = [tool("kubectl-1.37"), "patch", "--local", "-f", "-", "-o", "json", "-p"]
    for patch in re.findall(r"kubectl patch pv web-0 -p '(.*?)'", text.replace("\n#", "")):
        volume = json.loads(
            subprocess.check_output([*command, patch], input=json.dumps(volume), text=True)
        )
    assert volume["spec"]["claimRef"] == {"name": "www-web-1"}
    (term,) = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert term["matchExpressions"][0]["values"] == ["NODE"]


# -- the overlays -----------------------------------------------------------------------------------


@pytest.mark.parametrize("place", FOLDERS + PLAIN)
def test_every_image_has_a_tag(place: str) -> None:
    """An untagged image means "latest", which changes and is pulled on every start."""
    image = "node:24-slim" if place == "examples/application" else f"kvnode:{__version__}"
    for owner, spec in pod_specs(objects_in(place)):
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            assert container["image"].endswith(image), owner


@pytest.mark.parametrize("place", [p for p in FOLDERS if p != "overlays/minikube"])
def test_pods_are_restricted(place: str) -> None:
    """The minikube overlay is exempt because it needs root, and so is the Consul manifest."""
    for owner, spec in pod_specs(objects_in(place)):
        assert spec["securityContext"]["runAsNonRoot"] is True, owner
        for container in spec["containers"]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }, owner


def test_the_minikube_overlay_has_a_volume_for_each_claim() -> None:
    objects = objects_in("overlays/minikube")
    spec = the(objects, "StatefulSet")["spec"]
    template = spec["volumeClaimTemplates"][0]
    claims = {f"{template['metadata']['name']}-kvnode-{n}" for n in range(spec["replicas"])}
    volumes = [o["spec"] for o in objects if o["kind"] == "PersistentVolume"]
    assert {volume["claimRef"]["name"] for volume in volumes} == claims
    assert {volume["storageClassName"] for volume in volumes} == {
        template["spec"]["storageClassName"]
    }


def test_the_shared_claim_has_a_folder_for_each_pod() -> None:
    objects = objects_in("overlays/nfs-shared")
    spec = the(objects, "StatefulSet")["spec"]
    assert "volumeClaimTemplates" not in spec
    mounts = {m["name"]: m for m in spec["template"]["spec"]["containers"][0]["volumeMounts"]}
    assert mounts["data"]["subPathExpr"] == "$(POD_NAME)"
    volumes = {v["name"]: v for v in spec["template"]["spec"]["volumes"]}
    claim = the(objects, "PersistentVolumeClaim")
    assert volumes["data"]["persistentVolumeClaim"]["claimName"] == claim["metadata"]["name"]
    assert claim["spec"]["accessModes"] == ["ReadWriteMany"]


def test_production_spreads_pods_and_restricts_ingress() -> None:
    objects = objects_in("overlays/production")
    pod = the(objects, "StatefulSet")["spec"]["template"]["spec"]
    apart = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert [term["topologyKey"] for term in apart] == ["kubernetes.io/hostname"]
    zones = [c for c in pod["topologySpreadConstraints"] if c["topologyKey"].endswith("/zone")]
    assert [c["whenUnsatisfiable"] for c in zones] == ["DoNotSchedule"]
    assert all(rule["from"] for rule in the(objects, "NetworkPolicy", "kvnode")["spec"]["ingress"])
    assert {o["metadata"].get("namespace", "kvnode") for o in objects} == {"kvnode"}


def test_production_uses_tls_everywhere() -> None:
    """A probe or scrape over plain HTTP would report the node as down."""
    objects = objects_in("overlays/production")
    container = the(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]
    words = expanded(container, POD_NAME="kvnode-0", POD_NAMESPACE="kvnode")
    config = load(words[1:], {}).config
    folder = {m["name"]: m["mountPath"] for m in container["volumeMounts"]}["tls"]
    assert config.tls_http
    for path in (config.tls_cert_file, config.tls_key_file, config.tls_ca_file):
        assert str(Path(path).parent) == folder
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["scheme"] == "HTTPS"
    assert the(objects, "ServiceMonitor")["spec"]["endpoints"][0]["scheme"] == "https"
    for owner, spec in pod_specs(objects):
        assert (
            environment(spec["containers"][0]).get("CONSUL_HTTP_ADDR", "https:")[:6] == "https:"
        ), owner
    names = the(objects, "Certificate")["spec"]["dnsNames"]
    assert "*." + config.advertise.partition(".")[2].partition(":")[0] in names


def test_kubectl_parses_the_plain_examples() -> None:
    """This is the closest offline equivalent of ``kubectl apply -f``."""
    tool("kubectl-1.37")
    for place in PLAIN:
        done = run(
            "kubectl-1.37", "label", "--local", "-f", str(ROOT / "k8s" / place), "a=b", "-o", "name"
        )
        assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    "file", ["post-and-get/kubia.yaml", "web-storage/web.yaml", "configmap/node.yaml"]
)
def test_example_requests_cpu_and_tolerates_a_slow_start(file: str) -> None:
    objects = parsed((ROOT / "k8s/examples" / file).read_text())
    (pods,) = (each for each in objects if each["kind"] == "StatefulSet")
    node = pods["spec"]["template"]["spec"]["containers"][0]
    assert node["resources"]["requests"]["cpu"]
    assert "startupProbe" in node or "livenessProbe" not in node
