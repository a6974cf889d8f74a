"""Apply each recipe of the Kubernetes guide, edit it, and apply it again. Most use one voter."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suites.deployment.live.cluster import (
    CONTROL,
    SCRIPT,
    SET,
    UPGRADE,
    Namespace,
    edited,
    guide,
    until,
    values_in,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
INSTALL = "helm install kv helm/kvnode --wait --set replicas=1"


def in_pod(kv: Namespace, command: str) -> str:
    """Run a command in the first pod, once the rollout has finished."""
    kv.await_ready(SET)
    return kv.sh(f"kubectl exec {SET}-0 -- {command}").strip()


def test_settings_names_and_pod_recipes(kv: Namespace) -> None:
    kv.sh(INSTALL)
    for level, host, size, port in (
        ("debug", "*", "2Gi", "8300"),
        ("warn", "consul.shop", "64Mi", "8301"),
    ):
        kv.sh(edited(guide("Settings")[0], "debug", level))
        assert level in in_pod(kv, "cat /etc/kvnode/settings/settings.json")
        assert ('"info"' in kv.sh(f"kubectl logs {SET}-0")) is (level == "debug")
        values = edited(values_in("maintenance", "Drains"), "2Gi", size)
        values += edited(guide("Service meshes")[0], "8300", port)
        command = edited(guide("Other names of the cluster")[0], "*", host)
        kv.sh(f"{command.strip()} -f -", text=values)
        assert in_pod(kv, "printenv KVNODE_CLUSTER_HOSTS").endswith(f",{host}")
        assert (int(in_pod(kv, "df --output=size -m /tmp").split()[1]) > 64) is (size == "2Gi")
        assert port in kv.get(f"pod {SET}-0")["metadata"]["annotations"].values()


def test_own_settings_volume_wins(kv: Namespace) -> None:
    kv.sh("""kubectl create configmap own --from-literal 'settings.json={"value_bytes_max": 9}'""")
    volume = "extraVolumes[0].name=settings,extraVolumes[0].configMap.name=own"
    choices = "acl.enabled=true,peerSecret.generate=true"  # the chart cannot read that volume
    kv.sh(f"{INSTALL},settings.value_bytes_max=1Mi,{volume},{choices}")
    assert not kv.accepts_value(10)


def test_scaling_and_volume_recipes(kv: Namespace) -> None:
    kv.sh(INSTALL)
    for count, size in ((2, "5Gi"), (1, "6Gi")):
        kv.sh(edited(guide("Scale up")[0], "=5", f"={count}"))
        kv.sh(edited(guide("Read replicas")[0], "=2", f"={count},readReplicas.size=1Gi"))
        kv.await_members(count, readers=count)
        kv.sh(edited(edited(guide("Expand volumes")[0], "5Gi", size), "=3", f"={count}"))
        assert kv.get(f"pvc data-{SET}-0")["spec"]["resources"]["requests"]["storage"] == size
        kv.await_members(count, readers=count)


def test_acl_recipes(kv: Namespace) -> None:
    kv.sh(INSTALL)
    for policy, folder, status in (("warn", "teams/", "200"), ("deny", "groups/", "403")):
        values = edited(values_in("acls", "Define policies and logins"), "teams/", folder)
        kv.sh(edited(guide("Enable ACLs")[0], "warn", f"{policy} -f -"), text=values)
        before = kv.secret(f"{SET}-acl", "management")
        kv.sh(guide("Rotate the chart's tokens")[0])
        url = f"{kv.get(f'pod {SET}-0')['status']['podIP']}:8500/v1"
        assert kv.sh(f"curl -s -o /dev/null -w '%{{http_code}}' -X PUT {url}/kv/a") == status
        get = f"curl -s {url}/acl/templated-policies -H X-Consul-Token:"
        assert folder in kv.sh(get + kv.secret(f"{SET}-acl", "management"))
        assert "ACL not found" in kv.sh(get + before)


def test_production_values_on_a_shared_claim(kv: Namespace) -> None:
    kv.sh(f"{guide('Production')[0].strip()} --set replicas=1,persistence.mode=shared")
    assert kv.accepts_value(2000)
    edits = "tls.extraNames={kv.example},settings.value_bytes_max=1Ki"
    kv.sh(f"{UPGRADE} -f helm/kvnode/values-production.yaml --set 'replicas=1,{edits}'")
    assert not kv.accepts_value(2000)
    kv.sh(guide("TLS and the peer secret")[1])
    resolve = f"--resolve kv.example:8500:{kv.get(f'pod {SET}-0')['status']['podIP']}"
    kv.sh(f"curl -sSf --cacert ca.crt {resolve} https://kv.example:8500/health/live")
    assert "kvnode works" in kv.sh("helm test kv --logs")


def test_dns_and_load_test_recipes(kv: Namespace) -> None:
    kv.sh(f"{INSTALL},dnsService.enabled=true,syncServices.enabled=true")
    kv.sh(f"kubectl expose pod {SET}-0 --name web --port 8500")
    dig = f"dig +short @{kv.get(f'service {SET}-dns')['spec']['clusterIP']} web.service.consul"
    for is_synced, output in (("true", "text"), ("false", "json")):
        kv.sh(edited(guide("DNS and synced Services")[1], "true", is_synced))
        address = kv.get(f"pod {SET}-0")["status"]["podIP"] * (is_synced == "true")
        until(lambda address=address: kv.sh(dig, check=False).strip() == address, "the sync")
        arguments = f"=true --set 'loadTest.args={{--duration=5,--output={output}}}'"
        log = kv.sh(edited(guide("Load test")[0], "=true", arguments))
        assert ('"operations"' in log) is (output == "json")


def test_backup_and_restore_recipes(kv: Namespace) -> None:
    """The second round has another encryption key, and restores under the same release name."""
    kv.sh(INSTALL)
    get_values, add_key, install, delete_key = guide("Restore into a new release")
    for value in ("first", "second"):
        kv.kvnode(f"kv put round {value}")
        kv.sh("rm -f key.txt; age-keygen -o key.txt")
        kv.sh(guide("Encrypt the backups")[0])
        kv.job_log(re.findall(r"job\.batch/\S+", kv.sh(guide("Schedule backups")[0]))[-1])
        kv.sh(get_values + add_key)
        kv.sh(f"{install.splitlines()[0]} --set restore.identity.existingSecret=backup-key")
        assert kv.kvnode("kv get round", "kv2-kvnode-0") == value
        kv.sh(delete_key)
        kv.sh(
            "".join(guide("Uninstall"))
            .replace("uninstall kv", "uninstall kv2")
            .replace("=kv,", "=kv2,")
        )


def test_s3_recipe_with_new_credentials(kv: Namespace) -> None:
    kv.sh(INSTALL)
    rclone = Path(sys.executable).with_name("rclone")
    for key, port in (("first", 9001), ("second", 9002)):
        (kv.directory / key / "backups").mkdir(parents=True)
        serve = f"{rclone} serve s3 --addr={CONTROL}:{port} --auth-key={key},{key}"
        serve += f" --config=/dev/null {key} & read -r; kill $!"  # until its stdin closes
        recipe = edited(guide("Save to S3")[0], "https://minio.example", f"http://{CONTROL}:{port}")
        with subprocess.Popen(
            [SCRIPT, "run", "bash", "-c", serve], cwd=kv.directory, stdin=subprocess.PIPE
        ):
            kv.sh(edited(recipe, "…", key))
            kv.run_cron_job(f"{SET}-backup")
        assert list(kv.directory.glob(f"{key}/backups/kv/*.snap"))


def test_kubectl_apply_recipe_reports_a_failed_acl_job(kv: Namespace) -> None:
    def define(name: str, rules: str) -> None:
        acl = {"enabled": True, "policies": [{"Name": name, "Rules": rules}]}
        (kv.directory / "values.yaml").write_text(json.dumps({"replicas": 1, "acl": acl}))

    apply, inspect = guide("Apply with kubectl")
    logs, delete = inspect.splitlines()
    define("contractors", "")
    kv.sh(apply)
    define("staff", 'key_prefix "" { policy = "wirte" }')
    assert "timed out" in kv.sh(edited(apply, "timeout 5m", "timeout 5s"), check=False)
    until(lambda: "wirte" in kv.sh(logs, check=False), "the error in the log")
    assert "contractors" in kv.kvnode("acl policy list")
    define("staff", "")
    kv.sh(f"{delete}\n{apply}")
    policies = kv.kvnode("acl policy list")
    assert "staff" in policies
    assert "contractors" not in policies
    kv.sh(apply.splitlines()[-1])  # the check also passes if the Job is already gone
