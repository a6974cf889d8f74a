"""A release with the default values: its first requests, its token for applications, and its backups."""

import re

import pytest
import yaml

from tests.suites.deployment.live.cluster import (
    SET,
    UPGRADE,
    Namespace,
    blocks,
    guide,
    previous_chart,
    values_in,
)
from tests.support.procedures import Page

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]
INSTALL = "helm install kv helm/kvnode --wait --set replicas=1"


def put(kv: Namespace, token: str, name: str = SET) -> int:
    """Write a key through a release's Service, and return the status."""
    url = f"{kv.get(f'service {name}')['spec']['clusterIP']}:8500/v1/kv/a"
    options = f"-s -o /dev/null -w '%{{http_code}}' -H 'X-Consul-Token: {token}'"
    return int(kv.sh(f"curl {options} -X PUT {url}"))


def back_up(kv: Namespace) -> None:
    kv.job_log(re.findall(r"job\.batch/\S+", kv.sh(guide("Schedule backups")[0]))[-1])


@pytest.mark.gate
def test_readme_notes_and_helm_test(kv: Namespace) -> None:
    output = kv.sh(Page("README.md").find("helm install").text.removeprefix("make image TO=kind\n"))
    assert re.search(r"(?s)stored.*hello\Z", output), output
    assert put(kv, "") == 403

    kv.kvnode("kv delete greeting")
    notes = kv.sh("helm get notes kv")
    ((ui, print_token),) = re.findall(r"open (http\S+),.*\n +(kubectl .*)", notes)
    whoami = f"{ui.removesuffix('/ui/')}/v1/acl/token/self"
    output = kv.sh(
        f'{blocks(notes)[0]}curl -sSf {ui} {whoami} -H "X-Consul-Token: $({print_token})"'
    )
    assert re.search("(?s)stored.*hello.*<html.*global-management", output), output
    assert "kvnode works" in kv.sh(re.findall("helm test .*", notes)[0])


@pytest.mark.gate
def test_application_continues_after_a_restore_into_a_new_release(
    kv: Namespace, second: Namespace
) -> None:
    kv.sh(INSTALL)
    copy, rotate = (block for block in guide("The token for applications") if "kubectl" in block)
    kv.sh(copy.replace("-n shop", f"-n {second.name}"))
    second.start_pod(
        "shop",
        ["sleep", "infinity"],
        yaml.safe_load(values_in("acls", "The token for applications")),
    )

    def application(command: str, name: str) -> str:
        address = f"KVNODE_HTTP_ADDR={name}.{kv.name}.svc:8500"
        return second.sh(f"kubectl exec shop -- env {address} kvnode {command}", check=False)

    application("kv put order first", SET)
    back_up(kv)
    get_values, _, install, _ = guide("Restore into a new release")
    notes = kv.sh(f"{get_values}helm uninstall kv --wait\n{install.splitlines()[0]}")
    assert kv.sh(blocks(notes)[0]).endswith("hello")
    new = "kv2-kvnode"
    assert application("kv get order", new).strip() == "first"
    kv.sh(UPGRADE.replace(" kv ", " kv2 "))
    assert "locked" in application("lock deploy echo locked", new)
    tokens = [kv.app_token(), kv.app_token(new)]
    assert [put(kv, token, new) for token in (*tokens, "")] == [200, 200, 403]

    kv.sh(rotate.replace(SET, new).replace("upgrade kv ", "upgrade kv2 "))
    assert [put(kv, token, new) for token in (*tokens, kv.app_token(new))] == [403, 403, 200]


def test_backup_without_acls_is_restored_only_after_a_choice(kv: Namespace) -> None:
    kv.sh(f"{INSTALL},acl.enabled=false")
    kv.kvnode("kv put kept yes")
    back_up(kv)
    kv.sh("helm uninstall kv --wait; echo 'replicas: 1' > values.yaml")
    install = guide("Restore into a new release")[2].splitlines()[0]
    assert "acl.enabled=false" in kv.sh(install, check=False)
    assert kv.get("job kv2-kvnode-restore")["status"]["failed"] == 1
    kv.sh(f"helm uninstall kv2 --wait; {install} --set acl.enabled=true")
    assert kv.kvnode("kv get kept", "kv2-kvnode-0") == "yes"
    statuses = [put(kv, token, "kv2-kvnode") for token in ("", kv.app_token("kv2-kvnode"))]
    assert statuses == [403, 200]


def test_previous_release_with_acls_gets_the_token_only_on_request(kv: Namespace) -> None:
    chart = previous_chart(kv, {"acl": {"applicationToken": {"enabled": False}}})
    kv.sh(f"helm install kv {chart} --wait --set replicas=1,acl.enabled=true")
    notes = kv.sh(UPGRADE)
    assert kv.sh(blocks(notes)[0]).endswith("hello")
    assert kv.app_token() == ""
    assert "applications" not in kv.kvnode("acl policy list")
    kv.sh(f"{UPGRADE} --set acl.applicationToken.enabled=true")
    assert put(kv, kv.app_token()) == 200
