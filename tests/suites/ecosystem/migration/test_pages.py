"""Runs the pages on migrating from Consul, with their own host names, ports, paths and firewall rules.

With ``-s``, the tests print the length of the pause.
"""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pytest

from kvnode.client.results import LOCK_FLAGS
from tests.suites.ecosystem.migration.applications import (
    VAULT_TTL,
    Client,
    ForgottenClients,
    Vaults,
)
from tests.suites.ecosystem.migration.clusters import AGENTS, CONSUL, CURL, KVNODE, Clusters
from tests.suites.ecosystem.migration.hosts import (
    ADDRESSES,
    CONSUL_SERVERS,
    KVNODE_SERVERS,
    PROXY,
    WEB_HOSTS,
    Hosts,
)
from tests.support.examples import Terminal, terminal
from tests.support.procedures import Block, Page

__all__ = ["terminal"]

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

PREPARATION: Final = Page("docs/migrating/consul.md")
AGENTS_PAGE: Final = "docs/migrating/consul-agents.md"
PROXY_URL: Final = "https://consul.example:8501"
WEB_NODES: Final = '["web1","web2"]'
WEB_ADDRESSES: Final = " ".join(ADDRESSES[host] for host in WEB_HOSTS)


class Site:
    """Both clusters, and applications that use Consul through its agents or through the proxy."""

    def __init__(self, terminal: Terminal, keys: int = 20_000) -> None:
        self.terminal = terminal
        self.hosts = Hosts(terminal)
        self.clusters = Clusters(self.hosts)
        self.clusters.fill(keys)
        terminal.follow(PREPARATION.find("export CONSUL_HTTP_ADDR"))

    def start_applications(self, addresses: dict[str, str]) -> None:
        self.vaults = Vaults(self.hosts, self.clusters, addresses)
        self.clients = ForgottenClients(self.hosts, self.clusters, addresses)
        self.verify(CONSUL)

    def prepare(self) -> None:
        self.terminal.follow(PREPARATION.find("restore --migrate"))
        rules = PREPARATION.find("define servers")
        for host in CONSUL_SERVERS:
            self.hosts.write(host, "/etc/block-clients.nft", rules.text)
        for old, new in zip(CONSUL_SERVERS, KVNODE_SERVERS, strict=True):
            rules = rules.edited(ADDRESSES[old], ADDRESSES[new])
        for host in KVNODE_SERVERS:
            self.hosts.write(host, "/etc/block-clients.nft", rules.text)

    def verify(self, cluster: str) -> None:
        secrets, numbers = self.vaults.verify(cluster), self.clients.verify(cluster)
        print(f"{cluster} has all {secrets} secrets and {numbers} numbers")

    def _close_kvnode(self, page: Page, at_kvnode: Client, *, has_agents: bool) -> None:
        """Overlook ``web2``. Each of its holders must lose its lock or make a command fail."""
        hosts, terminal = self.hosts, self.terminal
        stop_agent, pause = page.next("--now kvnode").text, page.next("phase").text
        end_sessions = page.next("kvnode members").text
        holders = [self.clients.hold("app/overlooked/direct", KVNODE)]
        if has_agents:
            holders.append(self.clients.hold("app/overlooked/agent", AGENTS["web2"]))
            hosts.run("web1", stop_agent)
            assert re.search("stop kvnode on .*web2", terminal.fail(end_sessions))
            hosts.run("web2", stop_agent)
        else:
            hosts.run(PROXY, pause)
        terminal.repeat(end_sessions, r"destroyed \d+ sessions")
        for holder in holders:
            holder.wait()

        # This holder arrives just before the firewall closes.
        session = self.clusters.request("PUT", f"{KVNODE}/v1/session/create", {"TTL": "1h"})["ID"]
        assert self.clusters.request("PUT", f"{KVNODE}/v1/kv/app/late?acquire={session}")
        hosts.run_on_each(KVNODE_SERVERS, page.next("nft").text)
        terminal.follow(page.next("export"))
        check_sessions = page.next("session list").text
        assert re.search(f"{session}.*app/late", terminal.fail(check_sessions))
        terminal.run(f"kvnode session destroy {session}")

        if has_agents:  # the firewall must also block an agent that starts again
            hosts.run("web2", "systemctl start kvnode")
        for counter in (*self.clients.counters, self.clients.at_consul, at_kvnode):
            counter.assert_blocked()
        if has_agents:
            hosts.run("web2", stop_agent)
        terminal.run(f"({check_sessions})")

    def go_back(self, at_kvnode: Client, *, has_agents: bool) -> None:
        """Follow the way back."""
        hosts, terminal = self.hosts, self.terminal
        self.clusters.request("PUT", f"{KVNODE}/v1/kv/app/leader?flags={LOCK_FLAGS}", "checkpoint")
        self.vaults.stop()
        with Page("docs/migrating/consul-return.md") as page:
            self._close_kvnode(page, at_kvnode, has_agents=has_agents)
            report = terminal.run(f"{page.next('--prune').text.strip()} || test $? = 3")
            assert "app/leader" in report
            terminal.follow(page.next("app/leader"))

            hosts.run_on_each(CONSUL_SERVERS, page.next("nft delete").text)
            start_agent, switch = page.next("--now consul").text, page.next("phase").text
            hosts.run_on_each(*((WEB_HOSTS, start_agent) if has_agents else ([PROXY], switch)))
        self.clusters.await_passing(CONSUL, "web")
        self.vaults.start()
        self.clients.at_consul.await_success()
        at_kvnode.assert_blocked()
        self.verify(CONSUL)
        assert self.clusters.request("GET", f"{CONSUL}/v1/kv/app/leader?raw") == "checkpoint"
        assert self.clusters.request("GET", f"{CONSUL}/v1/kv/app/leader")[0]["Flags"] == LOCK_FLAGS


def for_host(host: str, block: Block) -> str:
    """Apply the page's advice for an agent that serves HTTPS."""
    if AGENTS[host].startswith("http:"):
        return block.text
    text = block.text.replace("tls_http = false", "tls_http = true")
    text = text.replace("http:", "https:").replace(":8500", ":8501").replace("in 8500", "in 8501")
    return f"export CURL_CA_BUNDLE=ca/ca.crt\n{text}"


@contextmanager
def tunnel_to_agent(hosts: Hosts, host: str) -> Iterator[None]:
    """Open the tunnel that the page's ``ssh`` command describes."""
    command = for_host(host, Block("sh", Page(AGENTS_PAGE).inline("ssh ")))
    ((local_port, target),) = re.findall(r"-L (\d+):(\S+)", command)
    with hosts.tunnel(host, local_port, target):
        yield


def close_consul(hosts: Hosts, page: Page) -> None:
    """Follow step 4. Its test must notice each server whose firewall is open."""
    test, load = page.next("open="), page.next("nft").text
    output = hosts.terminal.fail(hosts.command("web1", test.text))
    assert re.search("open: agent.*consul1.*consul2.*consul3", output)
    hosts.run_on_each(CONSUL_SERVERS[:2], load)
    output = hosts.terminal.fail(hosts.command("web1", test.text))
    assert re.findall(r"consul\d\S+", output) == ["consul3.example/8300", "consul3.example/8501"]
    hosts.run(CONSUL_SERVERS[2], load)
    for host in WEB_HOSTS:
        assert hosts.run(host, for_host(host, test)) == "open: nothing\n"
    misspelled = test.edited("consul{1,2,3}.example", "consul1.example 192.0.2.12 consul3.invalid")
    output = hosts.terminal.fail(hosts.command("web1", misspelled.text))
    assert "open: consul3.invalid(unresolved)\n" in output
    hosts.run_on_each(WEB_HOSTS, page.next("--now consul").text)
    hosts.terminal.follow(page.next("consul members"))


@contextmanager
def vault_registered_at(site: Site, addresses: dict[str, str]) -> Iterator[None]:
    """Register each host's Vault in kvnode, with the IDs that the manual names, and send its heartbeats."""
    # Vault can add this tag some time after it is unsealed.
    instances_url = f"{CONSUL}/v1/health/service/vault?tag=initialized"
    site.terminal.repeat(f"{CURL} {instances_url} | jq length", "^2")
    entries = site.clusters.request("GET", instances_url)
    instances = {entry["Service"]["Address"]: entry["Service"] for entry in entries}
    loops = []
    for host, url in addresses.items():
        instance = instances[ADDRESSES[host]]
        service_id = f"vault:{ADDRESSES[host]}:8200"
        check_id = f"{service_id}:vault-sealed-check"
        body = {name: instance[name] for name in ("Address", "Port", "Tags", "Meta")}
        body |= {
            "Name": "vault",
            "ID": service_id,
            "Check": {"CheckID": check_id, "TTL": VAULT_TTL},
        }
        put = f"{CURL} -X PUT {url}/v1/agent"
        site.hosts.run(host, f"{put}/service/register -d '{json.dumps(body)}'")
        loop = f"while :; do {put}/check/pass/{check_id} || true; sleep 2; done"
        loops.append(site.hosts.start(host, loop))
    site.clusters.await_passing(KVNODE, "vault")
    yield
    for job in loops:
        job.stop("TERM")
    # Vault's own heartbeats, unlike the loop's, have an output.
    outputs = f"{CURL} {KVNODE}/v1/health/checks/vault | jq -r '.[].Output'"
    site.terminal.repeat(outputs, "(Vault Unsealed\n){2}")


def switch_agents(site: Site) -> None:
    """Follow the page, and check what readers without a token see meanwhile."""
    hosts, terminal = site.hosts, site.terminal
    readers = [Client(hosts, host, "watch", "", url) for host, url in AGENTS.items()]
    with Page(AGENTS_PAGE) as page:
        start, look_up, compare = page.before("session list")
        for host in WEB_HOSTS:
            hosts.run(host, for_host(host, start))
        site.clusters.await_passing(KVNODE, "web")
        for host in WEB_HOSTS:
            lines = hosts.run(host, for_host(host, look_up)).splitlines()
            assert lines == [WEB_NODES] * 2 + [WEB_ADDRESSES] * 2
            with tunnel_to_agent(hosts, host):
                assert "vault" in terminal.fail(f"({for_host(host, compare)})")
        site.vaults.stop()
        for host in WEB_HOSTS:
            with tunnel_to_agent(hosts, host):
                terminal.run(f"({for_host(host, compare)})")
        assert "app/job" in terminal.follow(page.next("session list")), "a forgotten holder"

        close_consul(hosts, page)
        copy = page.next("--phase data")
        terminal.run(f"({copy.text})")
        hosts.run_on_each(WEB_HOSTS, page.next("restart kvnode").text)
        query = page.next("dig")
        for host in WEB_HOSTS:
            assert hosts.run(host, for_host(host, query)).splitlines()[-2:] == [
                WEB_NODES,
                WEB_ADDRESSES,
            ]

    site.vaults.start()
    site.clients.at_consul.assert_blocked()
    assert "migration is over" in terminal.fail(copy.text)
    site.verify(KVNODE)
    for host, reader in zip(WEB_HOSTS, readers, strict=True):
        reader.await_success()
        assert set(reader.results()) == {2, None}, "readers get all instances or an error"
        print(f"reads on {host} paused for {reader.longest_pause_s():.1f} s")


def switch_agents_carelessly(site: Site) -> None:
    """Follow the page, but leave both Vault servers running, and overlook one of Consul's agents."""
    hosts, terminal = site.hosts, site.terminal
    page = Page(AGENTS_PAGE)
    disable, copy = page.find("--now consul").text, page.find("--phase data").text
    for host in WEB_HOSTS:
        hosts.run(host, for_host(host, page.find("--now kvnode")))
    site.clusters.await_passing(KVNODE, "web")
    spare_ports = {host: re.sub(r"\d+$", "8510", url) for host, url in AGENTS.items()}
    with vault_registered_at(site, spare_ports):
        assert "Vault Lock" in terminal.follow(page.find("session list"))
        hosts.run_on_each(CONSUL_SERVERS, page.find("nft").text)
        hosts.run("web1", disable)
        assert re.search(r"sessions +FAILED.*\n.*web2", terminal.fail(copy))
        site.clients.counters[1].assert_blocked()
        hosts.run("web2", disable)
        terminal.follow(page.find("consul members"))
        terminal.run(f"({copy})")
        hosts.run_on_each(WEB_HOSTS, page.find("restart kvnode").text)
    site.verify(KVNODE)


def assert_reload_validates_consuls_files(hosts: Hosts) -> None:
    for host in WEB_HOSTS:
        unit = hosts.run(host, "cat /etc/systemd/system/kvnode.service.d/agent.conf")
        (validate,) = re.findall("ExecReload=/opt/kvnode/bin/(.*)", unit)
        hosts.run(host, validate)
        hosts.write(host, "/etc/consul.d/broken.json", "{")
        assert "broken.json" in hosts.terminal.fail(hosts.command(host, validate))


def test_switch_with_agents_way_back_and_second_switch(terminal: Terminal) -> None:
    site = Site(terminal)
    site.clusters.start_consul_agents()
    site.start_applications(AGENTS)
    site.prepare()
    switch_agents(site)
    with site.clients.at_kvnode() as at_kvnode:
        site.go_back(at_kvnode, has_agents=True)

    site.hosts.run_on_each(KVNODE_SERVERS, PREPARATION.inline("nft delete"))
    site.clusters.await_success("https://kv.example:8500/health/ready")
    terminal.follow(PREPARATION.find("export CONSUL_HTTP_ADDR"), PREPARATION.find("before-retry"))
    site.prepare()
    switch_agents_carelessly(site)
    assert_reload_validates_consuls_files(site.hosts)


def test_agent_with_both_ports_and_dns_on_port_53_keeps_its_clients(terminal: Terminal) -> None:
    site = Site(terminal, keys=50)
    hosts, clusters = site.hosts, site.clusters
    clusters.start_consul_agents(
        web1={
            "ports": {"https": 8501, "dns": 53},
            "addresses": {"https": "0.0.0.0"},
            "cert_file": "dc1-client-consul-0.pem",
            "key_file": "dc1-client-consul-0-key.pem",
            "verify_incoming": True,
        }
    )
    hosts.write("web1", "/etc/resolv.conf", "nameserver 127.0.0.1\n")
    clients = [
        Client(hosts, "web1", "watch", "", "http://127.0.0.1:8500"),
        Client(hosts, "web2", "watch_with_certificate", "", "https://web1.example:8501"),
        Client(hosts, "web1", "resolve", "", "web.service.consul"),
    ]
    for client in clients:
        client.await_success()
    site.prepare()

    with Page(AGENTS_PAGE) as page:
        start, look_up, compare = page.before("session list")
        both = start.edited("KVNODE_DNS_PORT", f"{page.inline('KVNODE_TLS_PORT')} KVNODE_DNS_PORT")
        hosts.run("web1", both.text)
        hosts.run("web2", for_host("web2", start))
        clusters.await_passing(KVNODE, "web")
        lines = hosts.run("web1", look_up.edited("8600", "53").text).splitlines()
        assert lines == [WEB_NODES] * 2 + [WEB_ADDRESSES] * 2
        with tunnel_to_agent(hosts, "web1"):
            assert "protocol" not in terminal.follow(compare)
        terminal.follow(page.next("session list"))
        close_consul(hosts, page)
        terminal.run(f"({page.next('--phase data').text})")
        hosts.run_on_each(WEB_HOSTS, page.next("restart kvnode").text)
        lines = hosts.run("web1", page.next("dig").edited("8600", "53").text).splitlines()
        assert lines[-2:] == [WEB_NODES, WEB_ADDRESSES]

    for client in clients:
        client.await_success()
        assert set(client.results()) == {2, None}
    status = hosts.run("web1", "cat /proc/$(cat /run/kvnode.pid)/status")
    assert re.search(r"CapEff:\s+0+400\n", status), "only CAP_NET_BIND_SERVICE"
    without_certificate = f"{CURL} https://web1.example:8501/v1/status/leader"
    assert "client certificate is required" in terminal.fail(without_certificate)
    assert "connect" in terminal.fail(f"{CURL} http://web1.example:8500/v1/status/leader")


def test_switch_behind_a_proxy_and_way_back(terminal: Terminal) -> None:
    site = Site(terminal)
    hosts, clusters = site.hosts, site.clusters
    web = [{"name": "web", "id": host, "address": ADDRESSES[host]} for host in WEB_HOSTS]
    terminal.write("web.json", json.dumps({"services": web}))
    terminal.run("consul services register web.json")

    with Page("docs/migrating/consul-proxy.md") as page:
        hosts.write(PROXY, "/etc/haproxy/phase.map", page.inline("phase consul") + "\n")
        clusters.start_haproxy(PROXY, page.next("frontend").text)
        clusters.await_passing(PROXY_URL, "web")
        terminal.run(page.next("phase()").text + "export -f phase")
        site.start_applications(dict.fromkeys(WEB_HOSTS, PROXY_URL))
        reader = Client(hosts, "web1", "watch", site.clients.token, PROXY_URL)
        vault_lock = clusters.request("GET", f"{CONSUL}/v1/kv/vault/core/lock")
        site.prepare()

        terminal.write("web.token", site.clients.token)
        hosts.run(PROXY, page.next("services register").text)
        with vault_registered_at(site, dict.fromkeys(WEB_HOSTS, "$KVNODE_HTTP_ADDR")):
            hosts.run(PROXY, page.next("--phase services").text)
            hosts.run_on_each(CONSUL_SERVERS, page.next("nft").text)
            hosts.run(PROXY, page.next("phase consul-paused").text)

    site.clients.at_consul.assert_blocked()
    site.verify(KVNODE)
    print(f"writes paused for {site.clients.counters[0].longest_pause_s():.1f} s")
    assert clusters.request("GET", f"{KVNODE}/v1/kv/vault/core/lock") == vault_lock
    assert site.clients.job_events() == ["start"]
    assert set(reader.results()) == {2}, "no read fails"

    hosts.run("n3", "systemctl stop kvnode")
    for _ in KVNODE_SERVERS:
        assert clusters.request("PUT", f"{PROXY_URL}/v1/kv/app/probe", 1)
    site.verify(KVNODE)
    with site.clients.at_kvnode() as at_kvnode:
        site.go_back(at_kvnode, has_agents=False)
