"""A Nomad job that logs in to kvnode, renders a key, and registers a service with two checks."""

import sys
from pathlib import Path
from typing import Any

import pytest

from tests.suites.ecosystem.testbed import Testbed, request
from tests.support.examples import run_example
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration

AGENT = """
data_dir             = "%(directory)s"
bind_addr            = "127.0.0.1"
disable_update_check = true
ports {
  http = %(http)d
  rpc  = %(rpc)d
  serf = %(serf)d
}
advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}
"""
SERVER = """
server {
  enabled          = true
  bootstrap_expect = 1
}
"""
# The env_* fingerprinters are not listed, because they probe the metadata addresses of clouds.
# No server is configured, so the client must find it in the catalog.
# The dynamic ports are below those of `free_ports`, because Nomad does not check whether a port is in use.
CLIENT = """
client {
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 2000
  min_dynamic_port  = 10000
  max_dynamic_port  = 11999
  options = {
    "fingerprint.allowlist" = "arch,consul,cpu,host,memory,network,nomad,signal,storage"
    "driver.allowlist"      = "raw_exec"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"""
JOB = """
job "greeter" {
  group "greeter" {
    update { min_healthy_time = "1s" }
    network {
      port "grpc" {}
    }
    service {
      name = "greeter"
      port = "grpc"
      check {
        type     = "grpc"
        interval = "1s"
        timeout  = "5s"
      }
      check {
        type     = "script"
        task     = "server"
        command  = "/bin/sh"
        args     = ["-c", "echo scripted"]
        interval = "1s"
        timeout  = "5s"
      }
    }
    task "server" {
      driver = "raw_exec"
      consul {}
      config {
        command = "%(python)s"
        args    = ["%(script)s", "${NOMAD_PORT_grpc}"]
      }
      template {
        data        = "{{ key \\"apps/greeting\\" }}"
        destination = "local/greeting"
        change_mode = "noop"
        wait {
          min = "100ms"
          max = "1s"
        }
      }
    }
  }
}
"""


def start_nomad(testbed: Testbed, name: str, role: str) -> int:
    """Start a Nomad agent, and return its HTTP port."""
    http, rpc, serf = free_ports(3)
    agent = AGENT % {"directory": testbed.directory / name, "http": http, "rpc": rpc, "serf": serf}
    path = testbed.write(f"{name}.hcl", testbed.recipe("nomad.hcl") + agent + role)
    testbed.start("nomad", "agent", f"-config={path}")
    return http


def test_nomad_deploys_and_scales_a_job_through_a_failover(testbed: Testbed) -> None:
    def nomad(method: str, path: str, body: Any = None) -> Any:
        return request(method, f"http://127.0.0.1:{http}/v1/{path}", body)

    def is_deployed(version: int) -> bool:
        deployment = nomad("GET", "job/greeter/deployment") or {}
        return (deployment.get("JobVersion"), deployment.get("Status")) == (version, "successful")

    def greetings() -> list[str]:
        files = testbed.directory.glob("client/alloc/*/server/local/greeting")
        return [file.read_text() for file in files]

    def logins() -> list[Any]:
        return testbed.api("GET", "/v1/acl/tokens?authmethod=nomad-workloads")

    testbed.authorize("nomad")
    http = start_nomad(testbed, "server", SERVER)
    testbed.api("PUT", "/v1/kv/apps/greeting", "hello")
    login = testbed.recipe("nomad-login.json").replace(":4646", f":{http}")
    testbed.write("nomad-login.json", login)
    access = {"KVNODE_HTTP_ADDR": testbed.node.url, "CONSUL_HTTP_TOKEN": testbed.management}
    applied = run_example("kvnode acl apply nomad-login.json", access, testbed.directory)
    assert applied.code == 0, applied.stderr
    testbed.until(lambda: testbed.srv_ports("http.nomad.service.consul") == {http})
    testbed.until(lambda: nomad("GET", "operator/keyring/keys"))  # needed to register a client
    start_nomad(testbed, "client", CLIENT)
    (client,) = testbed.until(lambda: [n for n in nomad("GET", "nodes") if n["Status"] == "ready"])
    assert list(client["Drivers"]) == ["raw_exec"]
    attributes = nomad("GET", f"node/{client['ID']}")["Attributes"]
    assert attributes["consul.dns.port"] == str(testbed.dns_port)

    job = JOB % {"python": sys.executable, "script": Path(__file__).with_name("grpc_server.py")}
    nomad("POST", "jobs", {"Job": nomad("POST", "jobs/parse", {"JobHCL": job})})
    testbed.until(lambda: is_deployed(0))
    assert greetings() == ["hello"]
    checks = {one["Type"]: one for one in testbed.api("GET", "/v1/health/checks/greeter")}
    assert [checks[kind]["Status"] for kind in ("grpc", "ttl")] == ["passing", "passing"]
    assert checks["ttl"]["Output"] == "scripted\n"
    assert len(logins()) == 2, "the service and the task must each log in"

    testbed.kill_leader()
    testbed.api("PUT", "/v1/kv/apps/greeting", "goodbye")
    nomad("POST", "job/greeter/scale", {"Count": 2, "Target": {"Group": "greeter"}})
    testbed.until(lambda: is_deployed(1))
    testbed.until(lambda: greetings() == ["goodbye", "goodbye"])
    assert len(testbed.srv_ports("greeter.service.consul")) == 2

    testbed.restart_node()
    testbed.until(lambda: testbed.api("PUT", "/v1/kv/apps/greeting", "again"))
    testbed.until(lambda: greetings() == ["again", "again"])
    testbed.until(lambda: len(testbed.srv_ports("greeter.service.consul")) == 2)
    assert testbed.denied() == set()

    nomad("DELETE", "job/greeter")
    testbed.until(lambda: testbed.api("GET", "/v1/catalog/service/greeter") == [])
    testbed.until(lambda: logins() == [])
