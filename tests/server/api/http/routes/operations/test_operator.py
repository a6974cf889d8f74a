"""Tests of ``/v1/operator`` on the leader of three nodes."""

import json
import re

import pytest

from kvnode.errors import NoLeader
from tests.support.replicas import ME, OTHER, THIRD, ObservedReplica
from tests.support.server import HttpNode, Start

CONFIGURATION = "/v1/operator/autopilot/configuration"
FULL = {
    "CleanupDeadServers": False,
    "LastContactThreshold": "1.5s",
    "MaxTrailingLogs": 9,
    "MinQuorum": 3,
    "ServerStabilizationTime": "10s",
    "RedundancyZoneTag": "zone",
    "DisableUpgradeMigration": True,
    "UpgradeVersionTag": "build",
}


@pytest.fixture
async def node(start: Start) -> HttpNode:
    return await start(replica=ObservedReplica(3))


# -- raft


@pytest.mark.parametrize("query", [f"id={OTHER}", "address=10.0.0.2:8300", "name=kvnode-1"])
async def test_a_peer_is_removed_by_id_address_or_name(node: HttpNode, query: str) -> None:
    response = await node.request("DELETE", f"/v1/operator/raft/peer?{query}")
    assert (response.status, response.body) == (200, b"")
    assert node.replica.member_ids() == [ME, THIRD]


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("", 400, "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"),
        ("?id=a&address=b", 400, "Must specify only one of ?id or ?address"),
        ("?id=x", 500, 'id "x" was not found in the Raft configuration'),
        ("?address=x:1", 500, 'address "x:1" was not found in the Raft configuration'),
        ("?name=x", 500, 'name "x" was not found in the Raft configuration'),
    ],
)  # fmt: skip
async def test_removing_an_unknown_peer_fails(
    node: HttpNode, query: str, status: int, text: str
) -> None:
    response = await node.request("DELETE", f"/v1/operator/raft/peer{query}")
    assert (response.status, response.text) == (status, text)
    assert node.replica.member_ids() == [ME, OTHER, THIRD]


async def test_ambiguous_peer_name_requires_an_id(node: HttpNode) -> None:
    """An old and a new incarnation of a node can share a name."""
    members = node.replica.status().members
    node.replica.report(members=(members[0], members[1]._replace(name="kvnode-0")))
    response = await node.request("DELETE", "/v1/operator/raft/peer?name=kvnode-0")
    assert response.status == 500
    assert ME in response.text
    assert OTHER in response.text
    assert node.replica.member_ids() == [ME, OTHER, THIRD]


# -- autopilot configuration


async def test_autopilot_fields_are_in_consuls_order(node: HttpNode) -> None:
    response = await node.request("GET", CONFIGURATION)
    assert response.text == (
        '{"CleanupDeadServers":true,"LastContactThreshold":"200ms","MaxTrailingLogs":250,"MinQuorum":0,'
        '"ServerStabilizationTime":"1s","RedundancyZoneTag":"","DisableUpgradeMigration":false,'
        '"UpgradeVersionTag":"","CreateIndex":0,"ModifyIndex":0}'
    )


async def test_autopilot_update_is_read_back(node: HttpNode) -> None:
    response = await node.request("PUT", CONFIGURATION, json.dumps(FULL))
    assert (response.status, response.text) == (200, "true")
    found = (await node.request("GET", CONFIGURATION)).json
    assert {name: found[name] for name in FULL} == FULL
    assert found["CreateIndex"] == found["ModifyIndex"] > 0


async def test_missing_autopilot_fields_become_zero_and_names_ignore_case(node: HttpNode) -> None:
    """As in Consul, a duration may also be a number of nanoseconds."""
    body = '{"lastcontactthreshold": 5000000, "ModifyIndex": 7}'
    assert (await node.request("PUT", CONFIGURATION, body)).text == "true"
    found = (await node.request("GET", CONFIGURATION)).json
    assert found["LastContactThreshold"] == "5ms"
    assert (found["CleanupDeadServers"], found["ServerStabilizationTime"]) == (False, "0s")


async def test_autopilot_update_supports_cas(node: HttpNode) -> None:
    async def put(cas: int) -> str:
        return (await node.request("PUT", f"{CONFIGURATION}?cas={cas}", "{}")).text

    assert await put(7) == "false"
    assert await put(0) == "true"
    assert await put(0) == "false"
    index = (await node.request("GET", CONFIGURATION)).json["ModifyIndex"]
    assert await put(index) == "true"


@pytest.mark.parametrize(
    ("query", "body", "reason"),
    [
        ("", "", "Error parsing autopilot config: EOF"),
        ("", "[]", "Error parsing autopilot config: json: cannot unmarshal array"),
        ("", '{"CleanupDeadServers":"x"}',
         "Error parsing autopilot config: json: cannot unmarshal string into Go struct field "
         "AutopilotConfiguration.CleanupDeadServers of type bool"),
        ("", '{"LastContactThreshold":"abc"}',
         'Error parsing autopilot config: time: invalid duration "abc"'),
        ("", '{"LastContactThreshold":1.5}', "Error parsing autopilot config: LastContactThreshold"),
        ("", '{"MaxTrailingLogs":-1}',
         "Error parsing autopilot config: json: cannot unmarshal number -1 into Go struct field "
         "AutopilotConfiguration.MaxTrailingLogs of type uint64"),
        ("", '{"Nonsense":1}', 'Error parsing autopilot config: json: unknown field "Nonsense"'),
        ("?cas=abc", "{}",
         'Error parsing cas value: strconv.ParseUint: parsing "abc": invalid syntax'),
    ],
)  # fmt: skip
async def test_invalid_autopilot_update_is_not_proposed(
    node: HttpNode, query: str, body: str, reason: str
) -> None:
    response = await node.request("PUT", CONFIGURATION + query, body)
    assert response.status == 400
    assert response.text.startswith(reason)
    assert node.replica.commands == []


async def test_missing_leader_gives_consuls_error(node: HttpNode) -> None:
    node.replica.write_error = node.replica.read_error = NoLeader("No cluster leader")
    for method, path in (
        ("PUT", CONFIGURATION),
        ("GET", CONFIGURATION),
        ("GET", "/v1/operator/autopilot/health"),
        ("GET", "/v1/operator/usage"),
    ):
        response = await node.request(method, path, "{}" if method == "PUT" else "")
        assert (response.status, response.text) == (500, "No cluster leader"), path
    assert (await node.request("GET", f"{CONFIGURATION}?stale")).status == 200


# -- health, state, usage, keyring


async def test_health_has_consuls_fields(node: HttpNode) -> None:
    response = await node.request("GET", "/v1/operator/autopilot/health")
    assert response.status == 200
    assert list(response.json) == ["Healthy", "FailureTolerance", "Servers"]
    second = response.json["Servers"][1]
    assert re.fullmatch(r"0s|\d+ms", second.pop("LastContact"))
    since = second.pop("StableSince")
    assert second == {
        "ID": OTHER, "Name": "kvnode-1", "Address": "10.0.0.2:8300", "SerfStatus": "alive",
        "Version": "1.22.0", "Leader": False, "LastTerm": 2,
        "LastIndex": node.replica.status().last_index, "Healthy": True, "Voter": True,
    }  # fmt: skip
    assert len(since) == len("2026-01-02T03:04:05Z")


async def test_unhealthy_cluster_is_429_with_the_usual_body(node: HttpNode) -> None:
    node.replica.stop_member(1)
    response = await node.request("GET", "/v1/operator/autopilot/health")
    assert response.status == 429
    assert response.json["Healthy"] is False
    assert response.headers["x-kvnode-error"] == "unhealthy"
    assert response.json["Servers"][1]["SerfStatus"] == "failed"
    state = await node.request("GET", "/v1/operator/autopilot/state")
    assert state.status == 200
    assert state.json["Servers"][OTHER]["NodeStatus"] == "failed"
    assert (state.json["Leader"], state.json["Voters"]) == (ME, [ME, OTHER, THIRD])
    assert state.json["Servers"][ME]["Status"] == "leader"


async def test_usage_counts_nodes_and_their_service(node: HttpNode) -> None:
    response = await node.request("GET", "/v1/operator/usage")
    counts = response.json["Usage"]["dc1"]
    assert (counts["Nodes"], counts["Services"], counts["ServiceInstances"]) == (3, 1, 3)


@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
async def test_keyring_routes_return_an_error(node: HttpNode, method: str) -> None:
    response = await node.request(method, "/v1/operator/keyring")
    assert response.status == 500
    assert "encryption not enabled" in response.text


@pytest.mark.parametrize(
    "path", [CONFIGURATION, "/v1/operator/autopilot/health", "/v1/operator/usage"]
)
async def test_another_datacenter_is_unknown(node: HttpNode, path: str) -> None:
    response = await node.request("GET", f"{path}?dc=elsewhere")
    assert (response.status, response.text) == (500, "No path to datacenter")


@pytest.mark.parametrize("name", ["home-lab", "Home-Lab"])
async def test_datacenter_matches_in_any_case(start: Start, name: str) -> None:
    node = await start(datacenter="Home-Lab")
    assert (await node.request("GET", f"{CONFIGURATION}?dc={name}")).status == 200
    assert (await node.request("PUT", f"/v1/kv/a?dc={name}", b"1")).status == 200
    registration = json.dumps({"Datacenter": name, "Node": "db", "Address": "10.0.0.1"}).encode()
    assert (await node.request("PUT", "/v1/catalog/register", registration)).status == 200


# -- force-leave and join


@pytest.mark.parametrize("name", ["kvnode-1", "kvnode-1.dc1?prune"])
async def test_force_leave_removes_a_member_by_name(node: HttpNode, name: str) -> None:
    node.replica.stop_member(1)
    response = await node.request("PUT", f"/v1/agent/force-leave/{name}")
    assert (response.status, response.body) == (200, b"")
    assert node.replica.member_ids() == [ME, THIRD]
    response = await node.request("PUT", "/v1/agent/force-leave/nobody")
    assert (response.status, response.text) == (500, "agent: No node found with name 'nobody'")


async def test_join_passes_the_address_and_reports_failure(node: HttpNode) -> None:
    response = await node.request("PUT", "/v1/agent/join/10.0.0.2:8300")
    assert (response.status, response.body) == (200, b"")
    response = await node.request("PUT", "/v1/agent/join/10.0.0.9")
    assert response.status == 500
    assert re.search(r"Failed to join 10\.0\.0\.9: \w", response.text)
