"""Runs the switch behind a proxy with a real Consul and HAProxy, with long pauses and an operator's mistakes.

They use plain HTTP on loopback. ``suites/ecosystem/migration`` adds TLS, the firewall, agents and Vault.
"""

import json
import re
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from tests.suites.migration.api import Api
from tests.suites.migration.applications import Applications
from tests.suites.migration.pages import blocks
from tests.support.consul import find_consul
from tests.support.examples import run_example
from tests.support.haproxy import haproxy, running_haproxy
from tests.support.http.endpoint import MANAGEMENT
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, cluster_nodes
from tests.support.waiting import block_until, fetch

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

INSTANCES: Final = 10
RULES: Final = """
key_prefix "app/" { policy = "write" }
service "web" { policy = "write" }
session "web1" { policy = "write" }
node "web1" { policy = "read" }
agent_prefix "" { policy = "read" }
"""
CURL_FAILED: Final = 22
(VARIABLES,) = blocks("consul.md", "1.")
(REHEARSAL,) = blocks("consul.md", "2.")
(AGAIN,) = blocks("consul.md", "Migrate again")
PROXY, PHASE = blocks("consul-proxy.md", "1.")
REGISTER, CHECK = blocks("consul-proxy.md", "2.")
(SWITCH,) = blocks("consul-proxy.md", "4.")
_, PAUSE, END_SESSIONS, _, _ = blocks("consul-return.md", "1.")
PREPARE_COPY, COPY_BACK, COPY_LOCK_KEY = blocks("consul-return.md", "2.")


class Site:
    """Both clusters, the proxy in front of them, and the operator's shell."""

    def __init__(self, old: Api, directory: Path, stack: ExitStack) -> None:
        self.old = old
        self.directory = directory
        proxy, balancer = free_ports(2)
        hosts = f"--cluster-hosts=127.0.0.1:{balancer}"
        self.nodes = cluster_nodes(
            directory, acls=True, flags=[*LONG_TIMEOUTS, hosts, "--dns-port=-1"]
        )
        for node in self.nodes:
            node.start()
            stack.callback(node.kill)
        for node in self.nodes:
            block_until(partial(fetch, f"{node.url}/health/ready"), node.tail)
        self.new = Api(stack.enter_context(haproxy(self.nodes[0].directory, balancer, self.nodes)))
        self._replacements = {
            "https://": "http://",
            "consul.example:8501": f"127.0.0.1:{proxy}",
            "consul1.example:8501": old.url.removeprefix("http://"),
            "kv.example:8500": f"127.0.0.1:{balancer}",
            **{
                f"n{number}.example:8500": f"127.0.0.1:{node.http_port}"
                for number, node in enumerate(self.nodes, 1)
            },
            "bind :8501": f"bind 127.0.0.1:{proxy}",
            "/etc/haproxy": str(directory),
            "/run/haproxy": str(directory),
        }
        (directory / "phase.map").write_text("phase consul\n")
        stack.enter_context(running_haproxy(directory, proxy, self.localize(PROXY)))
        self.token = old.create_token("web", RULES)
        self.clients = Api(f"http://127.0.0.1:{proxy}", self.token["SecretID"])
        self._write_files()
        self.run("consul services register web.json")
        await_passing(old)
        old("PUT", "kv/app/counter", 0)

    def _write_files(self) -> None:
        web = {"name": "web", "address": "127.0.0.9", "check": {"ttl": "1h", "status": "passing"}}
        services = [web | {"id": f"web-{n}", "port": 9000 + n} for n in range(INSTANCES)]
        (self.directory / "web.json").write_text(json.dumps({"services": services}))
        (self.directory / "web.token").write_text(self.clients.token)
        (self.directory / "management.token").write_text(MANAGEMENT)
        (self.directory / "consul").symlink_to(find_consul())

    def localize(self, text: str) -> str:
        for shown, local in self._replacements.items():
            text = text.replace(shown, local)
        assert ".example" not in text
        return re.sub(" ssl .*|export CONSUL_CACERT.*", "", text)

    def run(self, commands: str, code: int = 0) -> str:
        """Run commands with the page's variables and its function ``phase``."""
        script = self.localize(VARIABLES + PHASE + commands)
        ended = run_example(script, {}, self.directory)
        assert ended.code == code, f"{commands}\n{ended.stdout}{ended.stderr}"
        return ended.stdout + ended.stderr


@pytest.fixture
def site(old: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(old, tmp_path_factory.mktemp("site"), stack)  # a socket needs a short path


def await_passing(api: Api) -> None:
    block_until(lambda: len(api("GET", "health/service/web?passing")) == INSTANCES)


def await_expiry(api: Api, ttl_s: int) -> None:
    """Wait until a cluster's own clock has expired a new session, which takes twice its TTL."""
    session = api("PUT", "session/create", {"TTL": f"{ttl_s}s"})["ID"]
    block_until(lambda: not api("GET", f"session/info/{session}"), timeout_s=5 * ttl_s)


def fill(api: Api, count: int) -> None:
    for start in range(0, count, 50):
        values = {f"data/{n}": b64encode(b"%0100d" % n).decode() for n in range(start, start + 50)}
        api(
            "PUT", "txn", [{"KV": {"Verb": "set", "Key": k, "Value": v}} for k, v in values.items()]
        )


def rehearse(site: Site) -> None:
    """Copy the data, register the services, and add the rules that the comparison asks for."""
    site.run(REHEARSAL)
    assert site.run(CHECK, 1).count("is passing only in Consul") == INSTANCES
    site.run(REGISTER)
    await_passing(site.new)
    added = re.findall(r"; add (.*)", site.run(CHECK, 1))
    assert len(added) == 2
    policy = {"Name": "web", "Rules": "\n".join([RULES, *added])}
    site.old("PUT", f"acl/policy/{site.token['Policies'][0]['ID']}", policy)


def assert_no_write_lost(api: Api, *runs: Applications) -> None:
    values = api.values()
    numbers = sorted(number for run in runs for number in run.numbers)
    assert numbers == list(range(1, int(values["app/counter"]) + 1))
    assert {key for run in runs for key in run.keys} <= values.keys()


def holder(api: Api) -> str | None:
    return api("GET", "kv/app/job/.lock")[0].get("Session")


def test_rehearsal_move_and_way_back(site: Site) -> None:
    old, new = site.old, site.new
    fill(old, 20_000)
    deleted = old.create_token("deleted", 'key "probe" { policy = "write" }')
    with Applications(site.clients, site.directory / "first") as first:
        first.verify(INSTANCES)
        session = holder(old)
        rehearse(site)
        old("DELETE", f"acl/token/{deleted['AccessorID']}")
        created = old.create_token("created", 'key "probe" { policy = "write" }')

        began = time.monotonic()
        report = site.run(SWITCH)
        print(f"{report}\nwrites paused for {time.monotonic() - began:.1f} s")
        assert first.blocked
        first.verify(INSTANCES)
        first.await_instances_on("_cluster")
        assert Api(new.url, deleted["SecretID"]).send("PUT", "kv/probe")[0] == 403
        assert Api(new.url, created["SecretID"])("PUT", "kv/probe")
        assert site.clients("PUT", "session/create")
        assert "404" in site.run(SWITCH, CURL_FAILED)
        assert "already switched" in site.run("phase consul-paused", 1)
        assert "migration is over" in site.run(CHECK.replace("--phase services ", ""), 2)
        first.verify(INSTANCES)
        assert holder(new) == session
    assert_no_write_lost(new, first)

    new("PUT", "kv/app/heartbeat?ttl=1h")
    new("DELETE", "kv/data/11?recurse")
    for commands in (PAUSE, END_SESSIONS, PREPARE_COPY, COPY_BACK, "phase consul"):
        site.run(commands)
    assert old.values() | {"app/heartbeat": b""} == new.values()
    assert old("GET", "session/list") == new("GET", "session/list") == []
    with Applications(site.clients, site.directory / "second") as second:
        second.verify(INSTANCES)
        assert holder(old) not in (None, session)
        site.run(AGAIN)
        site.run(REHEARSAL)
        site.run(SWITCH)
        second.verify(INSTANCES)
    assert_no_write_lost(new, first, second)


def test_shell_without_kvnodes_address_changes_nothing_in_consul(site: Site) -> None:
    """The command line then connects to ``CONSUL_HTTP_ADDR``."""
    session = site.old("PUT", "session/create")["ID"]
    site.old("PUT", f"kv/app/job/.lock?acquire={session}")
    before = site.old("GET", "kv/?recurse")
    after_trial = SWITCH.partition(" &&\n")[2]
    way_back = (END_SESSIONS, PREPARE_COPY, COPY_BACK, COPY_LOCK_KEY)
    for block in (REHEARSAL, after_trial, *way_back, AGAIN):
        site.run(f"unset KVNODE_HTTP_ADDR\n({block}) || exit 99", 99)
        assert site.old("GET", "kv/?recurse") == before, block


def test_reported_command_removes_an_instance_of_any_server(site: Site) -> None:
    for url in (site.new.url, *(node.url for node in site.nodes)):
        stray = {"Name": "stray", "ID": "zoë's", "Address": "127.0.0.9"}
        Api(url)("PUT", "agent/service/register", stray)
    assert len(site.new("GET", "catalog/service/stray")) == 4
    for command in re.findall(r"to remove it, run: (.*)", site.run(CHECK, 1)):
        site.run(command)
    assert site.new("GET", "catalog/service/stray") == []


def test_lock_survives_a_pause_of_several_ttls(site: Site) -> None:
    """``consul lock`` has a TTL of 15 s. The pause also exceeds the minute that unknown nodes get."""
    with Applications(site.clients, site.directory / "clients") as clients:
        clients.verify(INSTANCES)
        session = holder(site.old)
        rehearse(site)
        commands = SWITCH.split(" &&\n")
        site.run(" && ".join(commands[:4]))
        await_expiry(site.new, 32)
        site.run(" && ".join(commands[4:]))
        await_expiry(site.new, 17)
        block_until(lambda: holder(site.old) is None, "the session expires in Consul")
        clients.verify(INSTANCES)
        assert holder(site.new) == session
        assert site.new("GET", f"session/info/{session}")[0]["Node"] == "web1"
    assert_no_write_lost(site.new, clients)
    block_until(lambda: holder(site.new) is None, "the dead holder's session expires")


def test_job_that_ends_during_the_pause_loses_its_lock_after_its_ttl(site: Site) -> None:
    rehearse(site)
    session = site.clients("PUT", "session/create", {"TTL": "20s"})["ID"]
    assert site.clients("PUT", f"kv/app/job/.lock?acquire={session}")
    site.run("phase consul-paused")
    assert site.clients.send("PUT", f"kv/app/job/.lock?release={session}")[0] == 503
    site.run(SWITCH)
    assert holder(site.new) == session
    block_until(lambda: holder(site.new) is None, "the session expires")


def test_broken_backend_stops_the_switch_before_the_pause(site: Site) -> None:
    rehearse(site)
    disable = "; ".join(f"disable server kvnode/n{number}" for number in (1, 2, 3))
    site.run(f"echo '{disable}' | socat - UNIX-CONNECT:/run/haproxy/admin.sock")
    assert "503" in site.run(SWITCH, CURL_FAILED)
    assert site.clients("PUT", "kv/app/counter", 1)
    assert site.old.values()["app/counter"] == b"1"
