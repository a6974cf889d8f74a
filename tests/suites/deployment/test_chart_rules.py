"""Rendered objects pass the API server's validation rules for many combinations of values."""

import base64
import copy
import functools
import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml

from scripts import chart_docs
from tests.suites.deployment.api_rules import amount, problems
from tests.support.deployment.charts import (
    CHART,
    CHOSEN,
    LOADER,
    Object,
    helm,
    parsed,
    render,
    run,
    schema_errors,
    the,
    voters,
)
from tests.support.deployment.variants import SETS, rendered

pytestmark = pytest.mark.integration

ALL: dict[str, Any] = {
    "settings": {"log_level": "debug"},
    "membership": {"preUpgradeHook": True},
    "readReplicas": {
        "enabled": True, "storageClass": "slow", "nodeSelector": {"pool": "reads"},
        "autoscaling": {"enabled": True, "minReplicas": 2},
        "service": {"type": "NodePort", "nodePort": 30851},
    },
    "acl": {"enabled": True, "kubernetes": {"enabled": True}},
    "tls": {"enabled": True, "extraNames": ["kv.example"]},
    "peerSecret": {"generate": True},
    "backup": {"enabled": True},
    "restore": {"enabled": True, "existingClaim": "old"},
    "leaderService": {"enabled": True, "labels": {"who": "leads"}},
    "syncServices": {"enabled": True},
    "dnsService": {"enabled": True, "clusterIP": "10.96.0.53"},
    "service": {
        "type": "LoadBalancer", "ipFamilyPolicy": "PreferDualStack", "sessionAffinity": "ClientIP",
        "extraPorts": [{"name": "more", "port": 9100, "targetPort": 9100}],
        "loadBalancerSourceRanges": ["10.0.0.0/8"], "labels": {"team": "a"},
    },
    "ingress": {"enabled": True, "hosts": [{"host": "kv.example"}]},
    "httpRoute": {"enabled": True, "parentRefs": [{"name": "gateway"}]},
    "openshift": {"enabled": True, "route": {"enabled": True, "host": "kv.apps.example"}},
    "global": {
        "imageRegistry": "mirror.example/proxy", "storageClass": "fast",
        "imagePullSecrets": ["one", {"name": "two"}],
    },
    "metrics": {
        "serviceMonitor": {"enabled": True, "namespace": "monitoring", "honorLabels": True},
        "prometheusRule": {"enabled": True}, "dashboard": {"enabled": True},
    },
    "topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
    ],
    "extraEnv": [
        {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "NUMBER", "value": 1000000}, {"name": "SWITCH", "value": True},
    ],
    "extraVolumes": [{"name": "tls", "csi": {"driver": "csi.cert-manager.io"}}],
    "extraVolumeMounts": [{"name": "tls", "mountPath": "/etc/kvnode/tls", "readOnly": True}],
    "extraVolumeClaimTemplates": [
        {
            "metadata": {"name": "more"},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            },
        }
    ],
    "statefulSetAnnotations": {"reloader.stakater.com/auto": "true"},
}  # fmt: skip
"""Values that enable every feature."""
RELEASES = ("kv", "my.release", "1st", "r" * 48 + ".kv-x")


@functools.cache
def everything(release: str) -> list[Object]:
    """Render a release with every feature enabled."""
    return render("helm-4", ALL, release=release)


@pytest.mark.parametrize("name", SETS)
def test_each_value_set_passes_validation(name: str) -> None:
    assert problems(rendered("helm-4", name)) == []


@pytest.mark.parametrize("release", RELEASES)
def test_all_features_together_pass_validation(release: str) -> None:
    """Objects add suffixes to the release name, which Helm limits to 53 characters."""
    objects = everything(release)
    assert problems(objects) == []
    assert len({o["kind"] for o in objects}) >= 18


def test_all_features_together_match_the_schemas() -> None:
    assert schema_errors(everything("kv"), "1.37") == []


def test_two_renderings_are_equal() -> None:
    """Argo CD compares renderings, so they must not contain random values or timestamps."""
    text = yaml.safe_dump(ALL)
    done = helm("helm-4", ("template", "kv", "--namespace", "default"), text)
    again = sorted(
        (o for o in yaml.load_all(done.stdout, LOADER) if o),
        key=lambda o: (o["kind"], o["metadata"]["name"]),
    )
    assert again == everything("kv")


def test_user_entries_replace_the_charts_entries() -> None:
    spec = voters(everything("kv"))["spec"]["template"]["spec"]
    container = spec["containers"][0]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert (variables["NUMBER"], variables["SWITCH"]) == ("1000000", "true")
    volumes = {volume["name"]: volume for volume in spec["volumes"]}
    assert "csi" in volumes["tls"]
    zones = [c for c in spec["topologySpreadConstraints"] if c["topologyKey"].endswith("/zone")]
    assert len(zones) == 1
    assert zones[0]["labelSelector"]["matchLabels"]["app.kubernetes.io/component"] == "server"


def test_global_values_and_openshift_reach_every_pod() -> None:
    objects = everything("kv")
    spec = voters(objects)["spec"]
    pod = spec["template"]["spec"]
    assert pod["containers"][0]["image"].startswith("mirror.example/proxy/kvnode:")
    assert pod["imagePullSecrets"] == [{"name": "one"}, {"name": "two"}]
    assert not {"runAsUser", "runAsGroup", "fsGroup"} & pod["securityContext"].keys()
    assert spec["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "fast"
    readers = the(objects, "StatefulSet", "kv-kvnode-read")["spec"]
    assert readers["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "slow"
    assert readers["template"]["spec"]["nodeSelector"] == {"pool": "reads"}
    assert "nodeSelector" not in pod


def test_parent_chart_can_enable_and_disable_the_chart(tmp_path: Path) -> None:
    """Helm passes ``kvnode.enabled`` and ``global`` to the subchart as values."""
    shutil.copytree(CHART, tmp_path / "charts" / "kvnode")
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["version"]
    needed = {"name": "kvnode", "version": version, "condition": "kvnode.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [needed]}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    for enabled, kinds in ((True, {"StatefulSet"}), (False, set())):
        values = {"kvnode": {"enabled": enabled}, "global": {"storageClass": "fast", "domain": "x"}}
        done = run(
            "helm-4", "template", "shop", str(tmp_path), "--values=-",
            input_text=yaml.safe_dump(values),
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        assert {o["kind"] for o in parsed(done.stdout)} & {"StatefulSet"} == kinds


@pytest.mark.parametrize("tls", [{"enabled": False}, {"enabled": True}])
def test_proxies_use_the_same_protocol_as_the_pods(tls: dict[str, Any]) -> None:
    """A plain HTTP request to a TLS port gets status 400."""
    objects = render("helm-4", ALL | {"tls": tls})
    annotations = the(objects, "Ingress")["metadata"].get("annotations", {})
    spoken = annotations.get("nginx.ingress.kubernetes.io/backend-protocol")
    assert spoken == ("HTTPS" if tls["enabled"] else None)
    ended = the(objects, "Route")["spec"]["tls"]["termination"]
    assert ended == ("passthrough" if tls["enabled"] else "edge")


def test_pods_listen_in_both_families_where_the_services_have_them() -> None:
    arguments = voters(everything("kv"))["spec"]["template"]["spec"]["containers"][0]["args"]
    assert {"--bind=*", "--client=*"} <= set(arguments)


def empty(defaults: dict[str, Any]) -> dict[str, Any]:
    """Return the same keys with null values, omitting the maps that null would clear."""
    return {
        key: empty(value) if isinstance(value, dict) and "" not in value else None
        for key, value in defaults.items()
        if not (isinstance(value, dict) and value.get(""))
    }


def test_an_empty_key_is_the_default() -> None:
    """An empty key such as ``podAnnotations:`` renders the same as an absent one."""
    defaults = json.loads(chart_docs.defaults())
    kept = {"resources", "podSecurityContext", "securityContext"}  # an empty key clears these
    assert render("helm-4", empty(defaults)) == render("helm-4")
    assert render("helm-4", dict.fromkeys(defaults.keys() - kept)) == render("helm-4")
    bare = voters(render("helm-4", dict.fromkeys(kept)))["spec"]["template"]["spec"]
    assert "securityContext" not in bare
    assert not {"resources", "securityContext"} & bare["containers"][0].keys()


def test_validation_rules_detect_invalid_objects() -> None:
    """Without this check, the tests above could pass vacuously."""
    objects = copy.deepcopy(everything("kv"))
    stateful, service = voters(objects), the(objects, "Service", "kv-kvnode")
    container = stateful["spec"]["template"]["spec"]["containers"][0]
    container["env"].append({"name": "POD_NAME", "value": 5})
    container["resources"]["limits"]["memory"] = "1gb"
    container["volumeMounts"].append({"name": "nowhere", "mountPath": "/x"})
    stateful["metadata"]["name"] = "s" * 53
    service["spec"]["type"] = "ClusterIP"
    service["metadata"]["labels"]["a"] = "no label!"
    found = " ".join(problems(objects))
    for words in (
        '["POD_NAME"] twice', "POD_NAME is not a string", "'1gb'", "no volume nowhere", "53 characters",
        "loadBalancerSourceRanges of a ClusterIP", "'no label!' is not a valid label",
    ):  # fmt: skip
        assert words in found, words


@pytest.mark.parametrize(
    ("text", "number"), [("100m", 0.1), ("1Gi", 1 << 30), ("1E", 1e18), ("1e3", 1000), (2, 2)]
)
def test_quantities_are_parsed(text: Any, number: float) -> None:
    assert amount(text) == pytest.approx(number)


def test_namespace_that_looks_like_a_boolean_stays_a_string() -> None:
    values = {"acl": {"enabled": True, "kubernetes": {"enabled": True}}}
    output = helm("helm-4", ("template", "kv", "--namespace=y"), values).stdout
    assert 'namespace: "y"' in output
    assert "namespace: y" not in output


def test_scaling_to_zero_retains_the_claims() -> None:
    for replicas, expected in ((0, "Retain"), (1, "Delete")):
        storage = {"perPod": {"retention": {"whenScaled": "Delete"}}}
        spec = the(render("helm-4", {"replicas": replicas, "persistence": storage}), "StatefulSet")
        assert spec["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == expected


def test_jobs_for_kubectl_apply_get_a_new_name_when_their_input_changes() -> None:
    def jobs(**values: Any) -> set[str]:
        objects = render("helm-4", {"acl": {"enabled": True}} | values, crds=())
        assert "Pod" not in {o["kind"] for o in objects}
        return {o["metadata"]["name"] for o in objects if o["kind"] == "Job"}

    assert len(jobs() - jobs(image={"tag": "other"})) == 2
    assert len(jobs() - jobs(acl={"enabled": True, "policies": [{"Name": "a", "Rules": ""}]})) == 1


def test_finished_job_does_not_keep_kubectl_apply_from_running_it_again() -> None:
    values = {"acl": {"enabled": True}, "membership": {"preUpgradeHook": True}}
    jobs = [o for o in render("helm-4", values, crds=()) if o["kind"] == "Job"]
    assert [job["spec"]["ttlSecondsAfterFinished"] for job in jobs] == [0, 0, 0]


@pytest.mark.parametrize("is_offline", [True, False])
def test_only_the_acl_job_of_kubectl_apply_retries_until_it_succeeds(is_offline: bool) -> None:
    values = {"acl": {"enabled": True}, "membership": {"preUpgradeHook": True}}
    objects = render("helm-4", values, crds=()) if is_offline else render("helm-4", values)
    for job in (o for o in objects if o["kind"] == "Job"):
        persists = is_offline and job["metadata"]["name"].startswith("kvnode-acl")
        assert ("activeDeadlineSeconds" not in job["spec"]) is persists
        assert (job["spec"]["backoffLimit"] > 10) is persists
        assert (job["spec"]["template"]["spec"]["restartPolicy"] == "OnFailure") is persists


@pytest.mark.parametrize("replicas", [0, 1])
def test_acl_job_runs_only_with_pods(replicas: int) -> None:
    objects = render("helm-4", {"acl": {"enabled": True}, "replicas": replicas})
    jobs = {o["metadata"]["name"] for o in objects if o["kind"] == "Job"}
    assert ("kvnode-acl" in jobs) is (replicas > 0)


def test_settings_config_map_has_a_notice_under_a_key_that_rejects_patches() -> None:
    objects = render("helm-4", {"settings": {"log_level": "debug"}}, crds=())
    files = the(objects, "ConfigMap", "kvnode-settings")["binaryData"]
    assert b"pod annotation" in base64.b64decode(files["settings.json"])


def test_own_settings_volume_replaces_the_annotation() -> None:
    own = {"name": "settings", "configMap": {"name": "kvnode-settings"}}
    objects = render("helm-4", {"settings": {"ui": False}, "extraVolumes": [own]} | CHOSEN, crds=())
    volumes = the(objects, "StatefulSet")["spec"]["template"]["spec"]["volumes"]
    assert [volume for volume in volumes if volume["name"] == "settings"] == [own]
    assert the(objects, "ConfigMap", "kvnode-settings")
