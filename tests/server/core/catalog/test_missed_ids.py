"""A request for an ID that its node lacks reaches the cluster's record, or is told why it does not."""

import asyncio

import pytest

from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.server.core.catalog import advice
from kvnode.server.core.catalog.findings import LIFETIME_S, PER_KIND_MAX, Findings
from kvnode.server.core.catalog.removals import REMEMBERED_S, RecentRemovals
from tests.support.balanced import ACLS, Balanced, warning_of

pytestmark = pytest.mark.usefixtures("virtual_time")

WEB = ("_cluster", "web-1", "192.0.2.1")
HEARTBEAT = "agent/check/pass/service:web-1"
DEREGISTER = "agent/service/deregister/web-1"
SESSION = {"Checks": ["serfHealth", "service:web-1"]}
WRITES = (
    HEARTBEAT,
    "agent/service/maintenance/web-1?enable=false",
    "agent/check/deregister/service:web-1",
    DEREGISTER,
)
TEAM = 'service "web" { policy = "write" }\nsession_prefix "kvnode-" { policy = "write" }'


@pytest.fixture
async def servers(virtual_time):
    async with Balanced(**ACLS) as balanced:
        await balanced.handed_over()
        yield balanced


@pytest.mark.parametrize("number", range(3))
async def test_id_that_the_node_lacks_names_the_clusters_instance(servers, number):
    pod = servers.pod(number, await servers.token(TEAM))
    await servers.lb(0).register()
    for path, passing in (
        ("agent/check/fail/service:web-1", []),
        (HEARTBEAT, [WEB]),
        ("agent/service/maintenance/web-1?enable=true", []),
        ("agent/service/maintenance/web-1?enable=false", [WEB]),
    ):
        assert warning_of(await pod.put(path)) == advice.APPLIED_TO_CLUSTER
        assert await servers.lb(0).instances("?passing") == passing
    assert warning_of(await pod.put("session/create", SESSION)) == advice.APPLIED_TO_CLUSTER
    assert await pod.get("agent/services") == await pod.get("agent/checks") == {}
    await pod.put("agent/check/deregister/service:web-1")
    assert await pod.get("session/list") == []
    await pod.put(DEREGISTER)
    assert await servers.lb(0).instances() == []
    assert await servers.findings() == []


async def test_fallback_needs_the_same_permissions(servers):
    await servers.lb(0).register()
    pod = servers.pod(1, await servers.token('service "other" { policy = "write" }'))
    assert [await pod.status(path) for path in WRITES] == [403] * len(WRITES)
    assert await servers.lb(0).instances("?passing") == [WEB]


@pytest.mark.parametrize("through", ["agent", "catalog"])
async def test_id_that_the_node_has_just_removed_does_not_name_the_clusters(servers, through):
    await servers.lb(0).register()
    pod = servers.pod(1)
    await pod.register(address="192.0.2.2")
    assert list(await pod.get("agent/checks")) == ["service:web-1"]
    if (
        through == "agent"
    ):  # Nomad removes an unknown service, and then each check that it had listed
        await pod.put(DEREGISTER)
    else:
        await servers.pod(2).put("catalog/deregister", {"Node": "kvnode-1", "ServiceID": "web-1"})
        await pod.instances()
    for path in WRITES:
        assert warning_of(await pod.request("PUT", path)) == advice.NOT_APPLIED_TO_CLUSTER
    assert len(await pod.get("health/checks/web")) == 1
    assert await pod.instances("?passing") == [WEB]


def test_removals_expire_and_exclude_other_nodes():
    now = 0
    removals = RecentRemovals("a", lambda: now)
    removals.deregistered("A", b"own")
    removals.deregistered("b", b"other")
    assert removals.includes(b"own")
    assert not removals.includes(b"other")
    now = REMEMBERED_S
    assert not removals.includes(b"own")


async def test_session_with_checks_is_idempotent(servers):
    await servers.lb(0).register()
    for number in range(3):
        await (
            servers.pod(number)
            .with_header("Idempotency-Key", "once")
            .put("session/create", SESSION)
        )
    assert len(await servers.lb(0).get("session/list")) == 1


@pytest.mark.parametrize("hosts", [(), ("lb",)])
async def test_misses_through_an_unlisted_name_become_a_finding(hosts):
    async with Balanced(cluster_hosts=hosts) as servers:
        alias = [servers.client(number, "consul:8500") for number in range(3)]
        await alias[0].register()
        assert warning_of(await alias[0].put(HEARTBEAT)) == ""
        assert warning_of(await alias[1].put("agent/service/deregister/unknown")) == ""
        missed = await alias[1].request("PUT", HEARTBEAT)
        assert missed.status == 500
        assert "cluster_hosts" in warning_of(missed)
        assert await servers.findings() == []
        await alias[2].put(DEREGISTER)
        [finding] = await servers.findings()
        assert '"consul:8500"' in finding
        assert "extraClusterHosts={consul}" in finding
        for request in (
            *[("PUT", path) for path in WRITES],
            ("PUT", "session/create", SESSION),
            ("PUT", "agent/check/register", {"Name": "db", "ServiceID": "web-1", "TTL": "1m"}),
            ("GET", "agent/service/web-1"),
            ("GET", "agent/health/service/id/web-1"),
        ):
            assert "cluster_hosts" in warning_of(await alias[2].request(*request)), request


async def test_miss_reveals_nothing_and_reports_no_address_of_a_node(servers):
    await servers.pod(0).register()
    token = await servers.token('service "other" { policy = "write" }')
    stranger = servers.client(1, "consul", token=token)
    for path in WRITES:
        assert warning_of(await stranger.request("PUT", path)) == ""
        assert warning_of(await servers.pod(1).request("PUT", path)) == advice.HELD_ELSEWHERE
    assert await servers.findings() == []


@pytest.mark.parametrize(
    ("header", "client", "entry"),
    [
        ("Consul.shop:8500", "192.0.2.1", "consul.shop"),
        ("localhost:8400", "127.0.0.1", "localhost:8400"),
        ("localhost:8500", "192.0.2.1", "localhost:8500"),
        ("localhost:8500", "127.0.0.1", ""),
        ("kvnode-0.peers:8500", "192.0.2.1", ""),
        *[
            (text, "192.0.2.1", "")
            for text in ("", "*", "a'b", "a\x1b[0m", "a\n", "a:b", "a" * 300)
        ],
    ],
)
def test_suggested_entry_matches_the_header_and_is_plain_text(header, client, entry):
    assert ClusterHosts((), ["kvnode-0"]).entry_for(header, [8500], client) == entry
    assert ClusterHosts([entry], ["kvnode-0"]).includes(header) == bool(entry)


async def test_findings_are_bounded_by_kind_and_expire():
    findings = Findings()
    findings.note(advice.unlisted_host("lb", "lb"))
    for number in range(100):
        findings.note(advice.endless_lock(b"%d" % number))
    assert len(findings.report()) == PER_KIND_MAX + 1
    await asyncio.sleep(LIFETIME_S + 1)
    assert findings.report() == ()


def test_subject_is_short_printable_text():
    message = advice.endless_lock(b"a\r\n\x1b\x7f\xff" + b"x" * 5000).message()
    assert message.isascii()
    assert message.isprintable()
    assert len(message) < 500
