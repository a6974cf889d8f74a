"""Two Vault servers with kvnode as their storage, lock and service catalog."""

import subprocess
from typing import Any

import pytest

from tests.suites.ecosystem.testbed import Testbed, request
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration


def start_vault(testbed: Testbed) -> tuple[int, subprocess.Popen[bytes]]:
    port, cluster_port = free_ports(2)
    config = f"""
        disable_mlock = true
        api_addr      = "http://127.0.0.1:{port}"
        cluster_addr  = "https://127.0.0.1:{cluster_port}"
        listener "tcp" {{
          address     = "127.0.0.1:{port}"
          tls_disable = true
        }}
    """
    path = testbed.write(f"vault-{port}.hcl", testbed.recipe("vault.hcl") + config)
    return port, testbed.start("vault", "server", f"-config={path}")


def test_vault_keeps_its_secrets_through_both_failovers(testbed: Testbed) -> None:
    token = ""

    def vault(port: int, method: str, path: str, body: Any = None) -> Any:
        return request(method, f"http://127.0.0.1:{port}/v1/{path}", body, {"X-Vault-Token": token})

    testbed.authorize("vault")
    servers = dict([start_vault(testbed), start_vault(testbed)])
    first, second = servers
    for port in servers:
        testbed.until(lambda port=port: vault(port, "GET", "sys/seal-status"))
    keys = vault(first, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
    token = keys["root_token"]
    vault(first, "PUT", "sys/unseal", {"key": keys["keys"][0]})
    testbed.until(lambda: testbed.srv_ports("active.vault.service.consul") == {first})
    vault(second, "PUT", "sys/unseal", {"key": keys["keys"][0]})
    testbed.until(lambda: testbed.srv_ports("standby.vault.service.consul") == {second})
    vault(first, "POST", "sys/mounts/secret", {"type": "kv"})
    vault(first, "PUT", "secret/before", {"password": "one"})
    (lock,) = testbed.api("GET", "/v1/kv/vault/core/lock")

    testbed.kill_leader()
    vault(first, "PUT", "secret/after", {"password": "two"})
    assert testbed.api("GET", "/v1/kv/vault/core/lock") == [lock], "Vault must keep its lock"

    servers[first].terminate()
    testbed.until(lambda: testbed.srv_ports("active.vault.service.consul") == {second})
    for name, password in (("before", "one"), ("after", "two")):
        secret = testbed.until(lambda name=name: vault(second, "GET", f"secret/{name}"))
        assert secret["data"] == {"password": password}

    testbed.restart_node()
    testbed.until(lambda: vault(second, "PUT", "secret/last", {"password": "three"}) == "")
    testbed.until(lambda: testbed.srv_ports("active.vault.service.consul") == {second})
    secret = testbed.until(lambda: vault(second, "GET", "secret/after"))
    assert secret["data"] == {"password": "two"}
    assert testbed.denied() == set()
