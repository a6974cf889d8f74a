"""The applications that use the clusters, and the checks of what they have seen."""

import json
import shlex
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from tests.suites.ecosystem.migration.clusters import CONSUL, READ_RULES, Clusters
from tests.suites.ecosystem.migration.hosts import ADDRESSES, WEB_HOSTS, Hosts
from tests.support.examples import Job
from tests.support.procedures import Page
from tests.support.waiting import block_until

VAULT_TTL: Final = "30s"
"""The TTL of Vault's check, which allows for a machine that pauses."""
_VAULTS: Final = [f"http://{ADDRESSES[host]}:8200" for host in WEB_HOSTS]
_VAULT_SETTINGS: Final = """
disable_mlock = true
api_addr      = "{url}"
listener "tcp" {{
  address     = "0.0.0.0:8200"
  tls_disable = true
}}
storage "consul" {{
  address       = "{storage}"
  tls_ca_file   = "ca/ca.crt"
  token         = "{token}"
  check_timeout = "{ttl}"
}}
"""
_RULES: Final = """
key_prefix "app/" { policy = "write" }
service "web" { policy = "write" }
session_prefix "" { policy = "write" }
agent_prefix "" { policy = "read" }
"""
_JOB: Final = (
    "exec 9> job.lock; flock -n 9 || echo overlap >> job.log; echo start >> job.log; "
    "echo $$ > job.pid; exec sleep infinity"
)


class Client:
    """A running ``client.py``."""

    def __init__(self, hosts: Hosts, host: str, *arguments: str) -> None:
        program = str(Path(__file__).with_name("client.py"))
        self.job = hosts.start(host, shlex.join(["python", program, *arguments]))

    def _attempts(self) -> list[tuple[float, Any]]:
        return [json.loads(line) for line in self.job.output.read_text().split("\n")[:-1]]

    def results(self, since: float = 0) -> list[Any]:
        return [result for at, result in self._attempts() if at > since]

    def await_success(self) -> None:
        """Wait for the success of an attempt that starts after this call."""
        now = time.monotonic()
        block_until(lambda: any(self.results(now)[1:]), f"a success in {self.job.output}")

    def assert_blocked(self) -> None:
        """The next attempt that starts must fail."""
        now = time.monotonic()
        assert set(block_until(lambda: self.results(now)[1:])) == {None}

    def longest_pause_s(self) -> float:
        successes = [at for at, result in self._attempts() if result is not None]
        return max(later - earlier for earlier, later in pairwise(successes))


class Vaults:
    """A Vault server on each web host, with a fixed configuration, and a client that writes secrets."""

    def __init__(self, hosts: Hosts, clusters: Clusters, storage: Mapping[str, str]) -> None:
        self._hosts = hosts
        self._clusters = clusters
        policy = Page("docs/operations/integrations.md").find('key_prefix "vault/"')
        token = clusters.create_token("vault", policy.text)
        for host, url in zip(WEB_HOSTS, _VAULTS, strict=True):
            text = _VAULT_SETTINGS.format(
                url=url, storage=storage[host], token=token, ttl=VAULT_TTL
            )
            hosts.write(host, "/etc/vault.hcl", text)
            hosts.add_service(host, "vault server -config=/etc/vault.hcl")
        clusters.await_success(f"{_VAULTS[0]}/v1/sys/seal-status")
        shares = {"secret_shares": 1, "secret_threshold": 1}
        self._keys = clusters.request("PUT", f"{_VAULTS[0]}/v1/sys/init", shares)
        self._unseal()
        self._curl("sys/mounts/secret", "-d", '{"type": "kv"}')
        self._writer = Client(hosts, "kv", "store_secret", self._keys["root_token"], *_VAULTS)

    def _curl(self, path: str, *options: str) -> str:
        token = f"X-Vault-Token: {self._keys['root_token']}"
        words = ["curl", "-L", "--fail-with-body", "-H", token, *options, f"{_VAULTS[0]}/v1/{path}"]
        return self._hosts.terminal.run(shlex.join(words))

    def _unseal(self) -> None:
        """Unseal both servers. The first one becomes active."""
        for url in _VAULTS:
            self._clusters.await_success(f"{url}/v1/sys/seal-status")
            self._clusters.request("PUT", f"{url}/v1/sys/unseal", {"key": self._keys["keys"][0]})
            self._clusters.await_success(f"{_VAULTS[0]}/v1/sys/health")

    def stop(self) -> None:
        for host in reversed(WEB_HOSTS):
            self._hosts.run(host, "systemctl stop vault")

    def start(self) -> None:
        self._hosts.run_on_each(WEB_HOSTS, "systemctl start vault")
        self._unseal()

    def verify(self, cluster: str) -> int:
        """Check that Vault works in a cluster and has lost nothing. Return the number of secrets."""
        self._writer.await_success()
        self._clusters.await_passing(cluster, "vault")
        names = list(filter(None, self._writer.results()))
        assert _VAULTS not in names, "both servers were active"
        secrets = self._curl(f"secret/{{{','.join(names)}}}").splitlines()
        assert [json.loads(line)["data"]["password"] for line in secrets] == names
        return len(names)


class ForgottenClients:
    """Clients that are never stopped or changed. At each address, one counts and one contends for a lock.

    All share one counter. If a write is lost, or both clusters accept writes, it issues a number twice.
    """

    def __init__(self, hosts: Hosts, clusters: Clusters, addresses: Mapping[str, str]) -> None:
        self._hosts = hosts
        self._clusters = clusters
        self.token = clusters.create_token("app", READ_RULES + _RULES)
        clusters.request("PUT", f"{CONSUL}/v1/kv/app/counter", 0)
        self.counters = [self._start(host, url) for host, url in addresses.items()]
        self._await_holder()
        self.at_consul = self._start("web2", "https://consul2.example:8501")
        """The counter that bypasses the agents and the proxy."""
        self.at_consul.await_success()
        self._all = [*self.counters, self.at_consul]

    def _start(self, host: str, url: str) -> Client:
        lock = f"consul lock -http-addr={url} -token={self.token} app/job '{_JOB}'"
        self._hosts.start(host, f"while :; do {lock} || sleep 2; done")
        return Client(self._hosts, host, "count", self.token, url)

    def hold(self, key: str, url: str) -> Job:
        """Acquire a lock on ``web2``. The job ends when it learns that the lock is lost."""
        lock = f"consul lock -http-addr={url} -token={self.token} {key}"
        job = self._hosts.start("web2", f"exec {lock} 'echo holding; exec sleep infinity'")
        job.expect("holding")
        return job

    @contextmanager
    def at_kvnode(self) -> Iterator[Client]:
        """Run another counter, which uses kvnode's load balancer."""
        counter = Client(self._hosts, "web1", "count", self.token, "https://kv.example:8500")
        counter.await_success()
        self._all.append(counter)
        yield counter
        counter.job.stop("TERM")

    def _await_holder(self) -> None:
        self._hosts.terminal.repeat("kill -0 $(cat job.pid) && echo running", "running")

    def job_events(self) -> list[str]:
        return (self._hosts.terminal.folder / "job.log").read_text().split()

    def verify(self, cluster: str) -> int:
        """Check that the clients work in a cluster and have lost nothing. Return the number of writes."""
        for counter in self.counters:
            counter.await_success()
        self._await_holder()
        assert "overlap" not in self.job_events()
        numbers = [number for counter in self._all for number in counter.results() if number]
        assert sorted(numbers) == sorted(set(numbers))
        assert self._clusters.request("GET", f"{cluster}/v1/kv/app/counter?raw") >= max(numbers)
        return len(numbers)
