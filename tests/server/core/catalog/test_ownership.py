"""Services, checks and sessions that arrive through the cluster's address belong to the cluster."""

import asyncio
from collections import defaultdict

import pytest

from kvnode.server.agent.checks.prober import Prober
from kvnode.server.agent.checks.results import ProbeResult
from tests.support.balanced import ACLS, Balanced
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")

WEB = ("_cluster", "web-1", "192.0.2.1")
HEARTBEAT = "agent/check/pass/service:web-1"
HTTP_CHECK = {"HTTP": "http://192.0.2.1/", "Interval": "5s"}


@pytest.fixture
async def servers(virtual_time):
    async with Balanced() as balanced:
        yield balanced


@pytest.fixture
async def guarded(virtual_time):
    async with Balanced(**ACLS) as balanced:
        await balanced.handed_over()
        yield balanced


class Probes:
    """Stands in for the applications: records which server probes which check."""

    def __init__(self):
        self.status = "passing"
        self.by = defaultdict(set)

    async def during(self, seconds):
        self.by.clear()
        await asyncio.sleep(seconds)
        return {check_id: set(probers) for check_id, probers in self.by.items()}


@pytest.fixture
def probes(monkeypatch):
    recorded = Probes()

    async def probe(prober, check):
        recorded.by[check.check_id].add(prober)
        return ProbeResult(recorded.status, "")

    monkeypatch.setattr(Prober, "probe", probe)
    return recorded


async def test_any_server_takes_heartbeats_and_the_deregistration(servers):
    await servers.lb(0).register()
    for number, verb, expected in ((1, "fail", []), (2, "pass", [WEB])):
        await servers.lb(number).put(f"agent/check/{verb}/service:web-1")
        assert await servers.lb(0).instances("?passing") == expected
    await servers.lb(2).put("agent/service/deregister/web-1")
    assert await servers.lb(0).instances() == []
    assert await servers.lb(1).status(HEARTBEAT) == 500


async def test_an_id_names_one_instance(servers):
    for number in range(3):
        await servers.lb(number).register(address=f"192.0.2.{3 - number}")
    assert await servers.lb(0).instances() == [WEB]


@pytest.mark.parametrize(
    "path",
    ["services", "checks", "service/web-1", "health/service/id/web-1", "health/service/name/web"],
)
async def test_every_server_reads_a_registration_immediately(servers, path):
    await servers.lb(1).register()
    responses = [await servers.lb(number).get(f"agent/{path}") for number in (2, 0, 1)]
    assert "web-1" in str(responses[0])
    assert responses == [responses[0]] * 3
    assert "web-1" not in str((await servers.pod(1).request("GET", "agent/services")).json)


async def test_checks_and_maintenance_of_a_service_work_on_any_server(servers):
    await servers.lb(0).register()
    await servers.lb(1).put(
        "agent/check/register", {"Name": "db", "ServiceID": "web-1", "TTL": "1m"}
    )
    assert await servers.lb(0).instances("?passing") == []
    await servers.lb(2).put("agent/check/deregister/db")
    await servers.lb(1).put("agent/service/maintenance/web-1?enable=true")
    assert await servers.lb(0).instances("?passing") == []
    await servers.lb(2).put("agent/service/maintenance/web-1?enable=false")
    assert await servers.lb(0).instances("?passing") == [WEB]


async def test_node_maintenance_and_node_checks_affect_only_the_node(servers):
    client = servers.lb(0)
    await client.register()
    await client.put("agent/maintenance?enable=true")
    await servers.pod(0).put("agent/check/register", {"Name": "disk", "TTL": "1m"})
    await client.put("agent/check/warn/disk")
    assert await client.instances("?passing") == [WEB]
    assert (await client.get("agent/health/service/id/web-1"))["AggregatedStatus"] == "passing"
    assert {"_node_maintenance", "disk"} <= set(await client.get("agent/checks"))
    assert set(await servers.lb(1).get("agent/checks")) == {"service:web-1"}


async def test_requests_to_one_node_keep_their_meaning(servers):
    await servers.lb(0).register()
    for number in (0, 1):
        await servers.pod(number).register(address=f"192.0.2.{number + 5}")
    await servers.handed_over()
    own = [("kvnode-0", "web-1", "192.0.2.5"), ("kvnode-1", "web-1", "192.0.2.6")]
    assert await servers.pod(2).instances() == [WEB, *own]
    assert await servers.pod(2).status(HEARTBEAT) == 500
    await servers.pod(2).put("agent/service/deregister/web-1")
    await servers.pod(0).put("agent/check/fail/service:web-1")
    assert await servers.pod(2).instances("?passing") == [WEB, own[1]]
    await servers.lb(1).put("agent/service/deregister/web-1")
    assert await servers.pod(2).instances() == own
    session = await servers.pod(1).lock()
    assert (await servers.pod(1).get(f"session/info/{session}"))[0]["Node"] == "kvnode-1"


async def test_nothing_changes_without_the_setting():
    async with Balanced(cluster_hosts=()) as servers:
        await servers.lb(1).register()
        await servers.lb(1).lock()
        assert await servers.lb(0).instances() == [("kvnode-1", "web-1", "192.0.2.1")]
        assert len(await servers.lb(0).get("catalog/nodes")) == 3


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"address": "", "Port": 0}, "no address"),
        ({"Check": {"HTTP": "http://LOCALHOST:81/", "Interval": "1h"}}, "localhost"),
        ({"Check": {"TCP": ":81", "Interval": "1h"}}, "localhost"),
        ({"Check": {"GRPC": "[::1]:81/health", "Interval": "1h"}}, "localhost"),
    ],
)
async def test_registration_that_depends_on_the_node_stays_with_a_warning(
    servers, probes, fields, reason
):
    assert "x-kvnode-warning" not in (await servers.lb(0).register()).headers
    response = await servers.lb(1).register(**fields)
    assert reason in response.headers["x-kvnode-warning"]
    assert [node for node, *_ in await servers.lb(0).instances()] == ["kvnode-1"]
    await servers.handed_over()
    await servers.lb(2).register()
    assert await servers.lb(0).instances() == [WEB]


async def test_locks_and_instances_outlive_the_server_that_received_them(servers):
    await servers.lb(2).register(Check={"TTL": "1h", "Status": "passing"})
    session = await servers.lb(2).lock()
    bound = await servers.lb(2).lock("bound", ServiceChecks=[{"ID": "service:web-1"}])
    named = await servers.lb(2).lock("named", Node="kvnode-2")
    assert await servers.lb(0).holder("named") == named
    await servers.remove(2)
    client = servers.lb(1)
    assert [await client.holder(key) for key in ("lock", "bound", "named")] == [
        session,
        bound,
        None,
    ]
    assert await client.instances("?passing") == [WEB]
    await client.put("agent/check/fail/service:web-1")
    assert [await client.holder(key) for key in ("lock", "bound")] == [session, None]


async def test_session_with_a_check_of_the_node_stays_there(servers):
    await servers.pod(1).put(
        "agent/check/register", {"Name": "disk", "TTL": "1m", "Status": "passing"}
    )
    session = await servers.lb(1).lock(NodeChecks=["serfHealth", "disk"])
    assert (await servers.lb(0).get(f"session/info/{session}"))[0]["Node"] == "kvnode-1"


async def test_ttls_of_the_clusters_checks_and_sessions_expire(servers):
    await servers.lb(1).register(Check={"TTL": "2s", "Status": "passing"})
    await servers.lb(1).lock(TTL="10s")
    await asyncio.sleep(22)
    assert await servers.lb(0).instances("?passing") == []
    assert await servers.lb(0).holder() is None


async def test_alias_follows_a_service_of_the_cluster(servers):
    await servers.lb(0).register("db-1", name="db")
    await servers.lb(1).register(Check={"AliasService": "db-1"})
    await until(lambda: servers.lb(0).instances("?passing"))


# -- probes ---------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("lost", [0, 2], ids=["leader", "follower"])
async def test_probes_are_spread_and_only_those_of_a_lost_server_move(servers, probes, lost):
    for number in range(30):
        await servers.lb(1).register(f"web-{number}", Check=HTTP_CHECK)
    await asyncio.sleep(2)  # the leader admits the followers
    before = await probes.during(6)
    assert len(before) == 30
    assert all(len(probers) == 1 for probers in before.values())
    assert len(set().union(*before.values())) == 3

    await servers.kill(lost)
    probes.status = "critical"
    after = await probes.during(12)
    assert len(after) == 30
    assert await servers.lb(1).instances("?passing") == []
    alive = set().union(*after.values())
    assert all(after[check] == probers for check, probers in before.items() if probers <= alive)

    await servers.restart(lost)
    await asyncio.sleep(5)
    again = await probes.during(6)
    assert [len(probers) for probers in again.values()] == [1] * 30
    assert len(set().union(*again.values())) == 3


async def test_isolated_server_stops_its_share_but_not_its_own_checks(servers, probes):
    for number in range(12):
        await servers.lb(1).register(f"web-{number}", Check=HTTP_CHECK)
    await servers.pod(2).register("own", Check=HTTP_CHECK)
    await servers.handed_over()
    servers.cluster.isolate(servers.machines[2])
    await asyncio.sleep(6)
    seen = await probes.during(6)
    isolated = seen.pop("service:own")
    assert [len(probers - isolated) == len(probers) == 1 for probers in seen.values()] == [
        True
    ] * 12
    assert len(await servers.lb(2).get("agent/services")) == 13, "lists need no leader"


# -- ACLs -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "names",
    [['_prefix "kvnode-"'], [f' "kvnode-{number}"' for number in range(3)]],
    ids=["prefix", "exact"],
)
async def test_rules_for_the_servers_apply_to_the_cluster(guarded, names):
    rules = [
        f'node{name} {{ policy = "read" }}\nsession{name} {{ policy = "write" }}' for name in names
    ]
    token = await guarded.token(
        "\n".join([*rules, 'service "web" { policy = "write" }', 'key "lock" { policy = "write" }'])
    )
    await guarded.lb(0, token).register()
    await guarded.lb(1, token).put(HEARTBEAT)
    session = await guarded.lb(1, token).lock(TTL="10s")
    client = guarded.lb(2, token)
    assert await client.instances("?passing") == [WEB]
    await client.put(f"session/renew/{session}")
    await client.put(f"session/destroy/{session}")
    await client.put("agent/service/deregister/web-1")
    assert await guarded.lb(0).instances() == []


@pytest.mark.parametrize(
    "rules",
    [
        'node "host" { policy = "write" }\nsession "host" { policy = "write" }',
        'node_prefix "" { policy = "write" }\nnode_prefix "kvnode-" { policy = "deny" }',
        'node_prefix "kvnode-" { policy = "write" }\nnode "_cluster" { policy = "deny" }',
    ],
)
async def test_other_rules_give_no_access_to_the_cluster(guarded, rules):
    await guarded.lb(0).register()
    session = await guarded.lb(0).lock()
    client = guarded.lb(1, await guarded.token(rules + '\nservice "web" { policy = "read" }'))
    assert await client.instances() == []
    assert await client.status("catalog/deregister", {"Node": "_cluster"}) == 403
    assert await client.status(f"session/destroy/{session}") == 403


async def test_session_rule_for_the_cluster_creates_only_its_sessions(guarded):
    token = await guarded.token('session "_cluster" { policy = "write" }')
    client = guarded.lb(0, token)
    await guarded.lb(0).put(
        "agent/service/register", {"Name": "local", "Check": {"TTL": "1m", "Status": "passing"}}
    )
    assert await client.status("session/create", {"TTL": "1m"}) == 200
    assert await client.status("session/create", {"Node": "kvnode-0"}) == 403
    assert await client.status("session/create", {"Checks": ["service:local"]}) == 403


async def test_deny_rule_for_the_servers_prevents_creating_sessions(guarded):
    rules = 'session_prefix "" { policy = "write" }\nsession_prefix "kvnode-" { policy = "deny" }'
    client = guarded.lb(0, await guarded.token(rules))
    assert await client.status("session/create", {"TTL": "1m"}) == 403


async def test_tenant_cannot_take_over_or_remove_anothers_id(guarded):
    await guarded.lb(0).register()
    client = guarded.lb(1, await guarded.token('service "other" { policy = "write" }'))
    check = {"CheckID": "service:web-1", "TTL": "1m"}
    for path, body in (
        ("service/register", {"ID": "web-1", "Name": "other", "Address": "192.0.2.9"}),
        ("service/register", {"ID": "WEB-1", "Name": "other"}),
        (
            "service/register",
            {"ID": "mine", "Name": "other", "Address": "192.0.2.9", "Check": check},
        ),
        ("check/register", {"Name": "x", "ServiceID": "web-1", "TTL": "1m"}),
        ("service/deregister/web-1", None),
        ("check/deregister/service:web-1", None),
        ("check/fail/service:web-1", None),
        ("service/maintenance/web-1?enable=true", None),
    ):
        assert await client.status(f"agent/{path}", body) == 403, path
    assert await client.get("agent/services") == await client.get("agent/checks") == {}
    assert await guarded.lb(2).instances("?passing") == [WEB]


# -- snapshots ------------------------------------------------------------------------------------


async def test_restore_keeps_current_registrations_and_fills_a_new_cluster(servers):
    await servers.lb(0).register()
    session = await servers.lb(0).lock()
    archive = (await servers.lb(0).request("GET", "snapshot")).body
    await servers.lb(0).register(address="192.0.2.2")
    await servers.lb(0).put("snapshot", archive)
    assert await servers.lb(1).instances("?passing") == [("_cluster", "web-1", "192.0.2.2")]
    assert await servers.lb(1).holder() == session
    for is_used in (False, True):
        async with Balanced() as new:
            if is_used:
                await new.lb(0).put("kv/earlier")
                await new.lb(0).lock("other")
            await new.lb(0).put("snapshot", archive)
            await new.lb(1).put(HEARTBEAT)
            assert await new.lb(2).instances("?passing") == [WEB]
            assert await new.lb(2).holder() == session
