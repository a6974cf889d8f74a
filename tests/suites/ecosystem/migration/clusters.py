"""A Consul cluster, and the kvnode cluster of the hosts guide. Both have TLS and ACLs."""

import json
import re
import shlex
from base64 import b64encode
from typing import Any, Final

from tests.suites.ecosystem.migration.hosts import (
    ADDRESSES,
    CONSUL_SERVERS,
    KVNODE_SERVERS,
    WEB_HOSTS,
    Hosts,
)
from tests.support.http.endpoint import MANAGEMENT
from tests.support.procedures import ROOT, Page

CONSUL: Final = "https://consul1.example:8501"
KVNODE: Final = "https://n1.example:8500"
AGENTS: Final = {"web1": "http://127.0.0.1:8500", "web2": "https://127.0.0.1:8501"}
"""The address of each host's agent."""
CURL: Final = f"curl --fail-with-body --cacert ca/ca.crt -H 'X-Consul-Token: {MANAGEMENT}'"
READ_RULES: Final = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'

_CERTIFICATES: Final = """
consul tls ca create
consul tls cert create -server -additional-dnsname=consul{,1,2,3}.example
consul tls cert create -client -additional-dnsname=web1.example
mkdir ca
cp consul-agent-ca.pem ca/ca.crt
cp consul-agent-ca-key.pem ca/ca.key
"""
_ACL: Final = {"enabled": True, "default_policy": "deny"}


class Clusters:
    """Starts the servers of both clusters."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._terminal = terminal = hosts.terminal
        terminal.run(_CERTIFICATES)
        terminal.write("management.token", MANAGEMENT)
        for host in CONSUL_SERVERS:
            self._start_consul(
                host,
                server=True,
                bootstrap=host == CONSUL_SERVERS[0],  # the manual uses the leader's address
                client_addr="0.0.0.0",
                ports={"http": -1, "https": 8501},
                cert_file="dc1-server-consul-0.pem",
                key_file="dc1-server-consul-0-key.pem",
                verify_incoming_rpc=True,
                auto_encrypt={"allow_tls": True},
                acl=_ACL | {"tokens": {"master": MANAGEMENT, "agent": MANAGEMENT}},
            )
        self._start_kvnode()
        for host in CONSUL_SERVERS:
            terminal.repeat(f"{CURL} https://{host}.example:8501/v1/acl/policies", "global-man")
        voters = f"{CURL} {CONSUL}/v1/operator/raft/configuration | jq .Servers[].Voter"
        terminal.repeat(voters, "(true\n){3}")

    def _start_consul(self, host: str, **settings: object) -> None:
        common = {
            "disable_update_check": True,
            "primary_datacenter": "dc1",
            "data_dir": "/var/lib/consul",
            "pid_file": "/run/consul.pid",
            "bind_addr": ADDRESSES[host],
            "retry_join": [f"{server}.example" for server in CONSUL_SERVERS],
            "retry_interval": "1s",
            "encrypt": b64encode(bytes(range(32))).decode(),
            "ca_file": "consul-agent-ca.pem",
            "verify_outgoing": True,
            "verify_server_hostname": True,
        }
        self._hosts.write(host, "/etc/consul.d/consul.json", json.dumps(common | settings))
        self._hosts.add_service(host, "consul agent -config-dir=/etc/consul.d")

    def _start_kvnode(self) -> None:
        guide = Page("docs/operations/hosts.md")
        configure = guide.find("tls ca create").edited("kvnode tls ca create --dir ca\n", "")
        # The timeouts allow for a machine that pauses.
        timeouts = "election_timeout_ms = 5000\nnode_unreachable_s = 30"
        added = f'acl_initial_management = "{MANAGEMENT}"\n{timeouts}'
        configure = configure.edited("--host kv.example", "--host kv.example --host web1.example")
        self._terminal.follow(configure.edited("acl_enabled", f"{added}\nacl_enabled"))
        unit = (ROOT / "systemd/kvnode.service").read_text()
        for host in (*KVNODE_SERVERS, *WEB_HOSTS):
            self._hosts.write(host, "/etc/systemd/system/kvnode.service", unit)
            self._hosts.run(host, "cp -r config /etc/kvnode")
        self._hosts.run_on_each(KVNODE_SERVERS, "systemctl enable --now kvnode")
        for host in KVNODE_SERVERS:
            self.await_success(f"https://{host}.example:8500/health/ready")
        self.start_haproxy("kv", re.sub(r"(user|group) haproxy", "", guide.find("httpchk").text))
        self.await_success("https://kv.example:8500/health/ready")

    def start_haproxy(self, host: str, configuration: str) -> None:
        self._hosts.write(host, "/etc/haproxy/haproxy.cfg", configuration)
        self._hosts.run(host, "cp ca/ca.crt /etc/haproxy/")
        self._hosts.run(host, "cat dc1-server-consul-0{,-key}.pem > /etc/haproxy/proxy.pem")
        self._hosts.add_service(host, "haproxy -db -n 500 -f /etc/haproxy/haproxy.cfg")

    def start_consul_agents(self, web1: dict[str, object] | None = None) -> None:
        """Start an agent with ``auto_encrypt`` and HTTP, and another with its own certificate and HTTPS.

        ``web1`` replaces the settings of the first.
        """
        settings: dict[str, dict[str, object]] = {
            "web1": web1 or {"auto_encrypt": {"tls": True}, "verify_incoming": True},
            "web2": {
                "ports": {"http": -1, "https": 8501},
                "cert_file": "dc1-client-consul-0.pem",
                "key_file": "dc1-client-consul-0-key.pem",
                "leave_on_terminate": True,
            },
        }
        for host in WEB_HOSTS:
            rules = f'node "{host}" {{ policy = "write" }} service "web" {{ policy = "write" }}'
            token = self.create_token(host, f"{READ_RULES} {rules}")
            self._hosts.add_service(host, "socat TCP-LISTEN:80,fork,bind=127.0.0.1 /dev/null")
            web = {"name": "web", "port": 80, "check": {"tcp": "127.0.0.1:80", "interval": "3s"}}
            self._hosts.write(host, "/etc/consul.d/web.json", json.dumps({"service": web}))
            acl = _ACL | {"tokens": {"default": token, "agent": token}}
            self._start_consul(host, acl=acl, **settings[host])
        self.await_passing(CONSUL, "web")

    def request(self, method: str, url: str, document: object = None) -> Any:
        """Send a request from the workstation, with the management token."""
        body = "" if document is None else f"-d {shlex.quote(json.dumps(document))}"
        return json.loads(self._terminal.run(f"{CURL} -X {method} {body} '{url}'") or "null")

    def create_token(self, name: str, rules: str) -> str:
        self.request("PUT", f"{CONSUL}/v1/acl/policy", {"Name": name, "Rules": rules})
        token = self.request("PUT", f"{CONSUL}/v1/acl/token", {"Policies": [{"Name": name}]})
        return str(token["SecretID"])

    def fill(self, count: int) -> None:
        """Write keys of 100 bytes to Consul."""
        requests = []
        for start in range(0, count, 50):
            operations = [
                {"KV": {"Verb": "set", "Key": f"data/{n}", "Value": b64encode(b"%0100d" % n).decode()}}
                for n in range(start, start + 50)
            ]  # fmt: skip
            self._terminal.write(f"fill/{start}", json.dumps(operations))
            requests.append(f"-T fill/{start} {CONSUL}/v1/txn")
        self._terminal.run(f"{CURL} --fail-early {' '.join(requests)} > /dev/null")

    def await_success(self, url: str) -> None:
        self._terminal.repeat(f"{CURL} '{url}' && echo succeeded", "succeeded")

    def await_passing(self, url: str, service: str) -> None:
        """Wait until the instances of both web hosts are passing."""
        self._terminal.repeat(f"{CURL} {url}/v1/health/service/{service}?passing | jq length", "^2")
