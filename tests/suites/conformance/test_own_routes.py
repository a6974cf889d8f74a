"""Tests of kvnode's own routes (``/kv``, health, pods, metrics, web UI) and of Consul's cluster routes."""

import json

import pytest

from kvnode import errors
from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.commands.kv import KvSet
from tests.suites.conformance.targets import TTL_MIN_MS
from tests.support.http.wire import Kv, Wire
from tests.support.replicas import ME, OTHER, THIRD, ObservedReplica

# --- the plain API --------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["PUT", "POST"])
async def test_plain_route_stores_and_returns_the_raw_body(kv: Kv, method: str) -> None:
    path = f"/kv/{kv.prefix}greeting"
    response = await kv.wire(method, path, b"hello")
    assert (response.status, response.text) == (200, "stored\n")
    read = await kv.wire("GET", path)
    assert (read.status, read.body) == (200, b"hello")
    assert read.headers["x-kvnode-index"] == response.headers["x-kvnode-index"]
    deleted = await kv.wire("DELETE", path)
    assert (deleted.status, deleted.text) == (200, "deleted\n")
    missing = await kv.wire("GET", path)
    assert (missing.status, missing.body) == (404, b"")


async def test_both_routes_share_the_keys(kv: Kv) -> None:
    await kv.put("a", "1", "flags=7")
    response = await kv.wire("GET", f"/kv/{kv.prefix}a")
    assert (response.body, response.headers["x-kvnode-flags"]) == (b"1", "7")
    await kv.wire("PUT", f"/kv/{kv.prefix}a?flags=9", b"2")
    assert (await kv.entry("a"))["Flags"] == 9
    await kv.wire("PUT", f"/kv/{kv.prefix}a", b"2")
    assert (await kv.entry("a"))["Flags"] == 0, "as under /v1, a PUT without flags clears them"


async def test_plain_listing(kv: Kv) -> None:
    for key in ("a", "b/c", "b/d"):
        await kv.put(key, "1")
    response = await kv.wire("GET", f"/kv/{kv.prefix}?keys")
    assert response.json == [kv.prefix + key for key in ("a", "b/c", "b/d")]
    response = await kv.wire("GET", f"/kv/{kv.prefix}?keys&separator=/")
    assert response.json == [kv.prefix + key for key in ("a", "b/")]
    response = await kv.wire("GET", f"/kv/{kv.prefix}none?keys")
    assert (response.status, response.json) == (200, [])


async def test_plain_cas_is_a_409_when_it_fails(kv: Kv) -> None:
    path = f"/kv/{kv.prefix}a"
    index = (await kv.wire("PUT", f"{path}?cas=0", b"1")).headers["x-kvnode-index"]
    rejected = await kv.wire("PUT", f"{path}?cas=0", b"2")
    assert (rejected.status, rejected.text) == (409, "not changed: the key's index is not 0\n")
    assert (await kv.wire("DELETE", f"{path}?cas=1")).status == 409
    assert (await kv.wire("PUT", f"{path}?cas={index}", b"2")).status == 200


async def test_plain_delete_of_a_tree(kv: Kv) -> None:
    await kv.put("a/b", "1")
    assert (await kv.wire("DELETE", f"/kv/{kv.prefix}a/?recurse")).status == 200
    assert (await kv.get("a/b")).status == 404


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/kv/", 400),
        ("PUT", "/kv/", 400),
        ("PUT", "/kv/a?cas=x", 400),
        ("PUT", "/kv/a?flags=-1", 400),
        ("GET", "/kv/a?index=x", 400),
        ("GET", "/kv/%00", 400),
        ("PUT", "/kv/a//b", 307),
        ("PATCH", "/kv/a", 405),
    ],
)
async def test_invalid_plain_requests_are_4xx(
    wire: Wire, method: str, target: str, status: int
) -> None:
    """Unlike ``/v1``, the plain route never returns 500 for invalid input."""
    response = await wire(method, target, b"x" if method == "PUT" else b"")
    assert response.status == status


async def test_plain_without_a_leader_is_503(kv: Kv, replica: ObservedReplica) -> None:
    replica.read_error = replica.write_error = errors.NoLeader()
    for method in ("GET", "PUT", "DELETE"):
        response = await kv.wire(method, f"/kv/{kv.prefix}a", b"1" if method == "PUT" else b"")
        assert (response.status, response.headers["retry-after"]) == (503, "1")
        assert response.text == "No cluster leader\n"


# --- health ---------------------------------------------------------------------------------


@pytest.mark.parametrize("probe", ["live", "ready", "startup"])
async def test_a_healthy_node_passes(wire: Wire, probe: str) -> None:
    response = await wire("GET", f"/health/{probe}")
    assert response.status == 200
    assert "FAIL" not in response.text


@pytest.mark.parametrize(
    ("change", "status", "failed"),
    [
        ({"state": "stopping", "reason": "asked to stop"}, 503, "state"),
        ({"state": "joining"}, 503, "state"),
        ({"leader_id": None, "leader_lost_ms": 4_500}, 200, ""),
        ({"leader_id": None, "leader_lost_ms": 5_500}, 503, "leader"),
        ({"leader_id": None, "leader_lost_ms": 10, "catch_up_index": 0}, 503, "leader, applied"),
        ({"applied_index": 4, "catch_up_index": 5}, 503, "applied"),
        ({"applied_index": 5, "catch_up_index": 5}, 200, ""),
        ({"catch_up_index": 0}, 503, "applied"),
    ],
)
async def test_ready_names_the_check_that_failed(
    wire: Wire, replica: ObservedReplica, change: dict[str, object], status: int, failed: str
) -> None:
    replica.report(**change)  # type: ignore[arg-type]
    response = await wire("GET", "/health/ready")
    assert response.status == status
    first = response.text.splitlines()[0]
    assert first == (f"not ready: {failed}" if failed else "ready")
    as_from_etcd = await wire("GET", "/health")
    assert (as_from_etcd.status, as_from_etcd.text) == (response.status, response.text)


async def test_liveness_does_not_depend_on_a_leader(wire: Wire, replica: ObservedReplica) -> None:
    """A restart does not restore a quorum."""
    replica.report(leader_id=None, leader_lost_ms=10**9, state="joining")
    assert (await wire("GET", "/health/live")).status == 200
    assert (await wire("GET", "/health/startup")).status == 200
    replica.report(state="starting", reason="replaying entry 7 of 9")
    response = await wire("GET", "/health/startup")
    assert (response.status, response.text.splitlines()[0]) == (503, "not started: started")
    assert "replaying entry 7 of 9" in response.text


# --- pods -----------------------------------------------------------------------------------


def pod(name: str, **changes: object) -> NodeStatus:
    row = NodeStatus(
        address=f"{name}.kvnode:8300",
        reachable=True,
        error="",
        name=name,
        node_id="id",
        cluster_id="c",
        role="follower",
        term=3,
        applied_index=42,
        lag=0,
        keys=7,
        digest_index=40,
        digest="ab" * 16,
    )
    return row._replace(**changes)  # type: ignore[arg-type]


async def test_pods_is_a_table_for_curl_and_json_by_accept(
    wire: Wire, replica: ObservedReplica
) -> None:
    rows = [
        pod("kvnode-1", lag=2),
        pod("", reachable=False, error="refused", address="10.0.0.3:8300"),
        pod("kvnode-0", role="leader"),
    ]
    replica.query_nodes = lambda _addresses, done: done(rows, None)
    response = await wire("GET", "/pods", headers={"Accept": "*/*"})
    lines = response.text.splitlines()
    assert response.headers["content-type"] == "text/plain; charset=utf-8"
    assert lines[0].split() == [
        "NAME",
        "ADDRESS",
        "ROLE",
        "TERM",
        "APPLIED",
        "LAG",
        "KEYS",
        "DIGEST",
        "VERSION",
    ]
    assert lines[1].split()[:3] == ["kvnode-0", "kvnode-0.kvnode:8300", "leader"]
    assert lines[2].split()[5] == "2"
    assert "unreachable: refused" in lines[3]
    assert lines[4] == "2 of 3 pods reachable; data equal at index 40"
    response = await wire("GET", "/pods", headers={"Accept": "application/json"})
    assert [row["name"] for row in response.json] == ["kvnode-0", "kvnode-1", ""]


async def test_pods_reports_diverged_data(wire: Wire, replica: ObservedReplica) -> None:
    """See RC-74."""
    rows = [pod("a"), pod("b", digest="cd" * 16)]
    replica.query_nodes = lambda _addresses, done: done(rows, None)
    assert "THE DATA DIFFERS" in (await wire("GET", "/pods")).text


# --- status, agent, operator ----------------------------------------------------------------


async def test_leader_and_peers_agree_with_self(wire: Wire) -> None:
    """The test suite of one Consul client checks this."""
    leader = (await wire("GET", "/v1/status/leader")).json
    assert leader in (await wire("GET", "/v1/status/peers")).json
    own = (await wire("GET", "/v1/agent/self")).json
    assert own["Stats"]["consul"]["leader_addr"] == leader


async def test_status_carries_no_query_headers(wire: Wire) -> None:
    response = await wire("GET", "/v1/status/leader")
    assert "x-consul-index" not in response.headers


async def test_agent_self_has_the_fields_that_clients_read(wire: Wire) -> None:
    own = (await wire("GET", "/v1/agent/self")).json
    assert {"Config", "DebugConfig", "Coord", "Member", "Stats", "Meta"} <= set(own)
    config = own["Config"]
    assert config["Version"].split(".")[0] == "1"
    assert config["SessionTTLMin"] == TTL_MIN_MS * 10**6
    assert config["Datacenter"] == "dc1"
    raft = own["Stats"]["raft"]
    for name in [
        "state",
        "term",
        "last_log_index",
        "last_log_term",
        "commit_index",
        "applied_index",
        "fsm_pending",
        "last_contact",
        "num_peers",
        "last_snapshot_index",
        "last_snapshot_term",
        "latest_configuration",
    ]:
        assert isinstance(raft[name], str), name
    assert all(isinstance(v, str) for group in own["Stats"].values() for v in group.values())
    assert own["Member"]["Addr"]


@pytest.mark.parametrize("nodes", [3])
async def test_members_have_consuls_fields(wire: Wire, replica: ObservedReplica) -> None:
    replica.stop_member(1)
    first, second, _ = (await wire("GET", "/v1/agent/members?segment=_all")).json
    assert list(first) == [
        "Name",
        "Addr",
        "Port",
        "Tags",
        "Status",
        "ProtocolMin",
        "ProtocolMax",
        "ProtocolCur",
        "DelegateMin",
        "DelegateMax",
        "DelegateCur",
    ]
    assert (first["Name"], first["Addr"], first["Status"]) == ("kvnode-0", "10.0.0.1", 1)
    assert second["Status"] == 4, "a disconnected member is failed"
    assert first["Tags"]["role"] == "consul"
    assert first["Tags"]["id"] == ME
    assert (await wire("GET", "/v1/agent/members?wan")).json[0]["Name"] == "kvnode-0.dc1"


async def test_raft_configuration(wire: Wire, replica: ObservedReplica) -> None:
    document = (await wire("GET", "/v1/operator/raft/configuration")).json
    assert document["Index"] == 0
    assert document["Servers"][0] == {
        "ID": ME,
        "Node": "kvnode-0",
        "Address": "10.0.0.1:8300",
        "Leader": True,
        "ProtocolVersion": "3",
        "Voter": True,
        "LastIndex": replica.status().last_index,
    }


@pytest.mark.parametrize("nodes", [3])
async def test_remove_peer(wire: Wire, replica: ObservedReplica) -> None:
    path = "/v1/operator/raft/peer"
    response = await wire("DELETE", path)
    assert response.status == 400
    assert response.text.startswith("Must specify either ?id with the server's ID or ?address")
    response = await wire("DELETE", f"{path}?id=a&address=b")
    assert (response.status, response.text) == (400, "Must specify only one of ?id or ?address")
    response = await wire("DELETE", f"{path}?id=x")
    assert (response.status, response.text) == (
        500,
        'id "x" was not found in the Raft configuration',
    )
    response = await wire("DELETE", f"{path}?address=x:1")
    assert response.text == 'address "x:1" was not found in the Raft configuration'
    replica.stop_member(2)
    response = await wire("DELETE", f"{path}?id={OTHER}")
    assert (response.status, response.text) == (
        500,
        "a majority of the remaining voters is not responding",
    )
    assert replica.member_ids() == [ME, OTHER, THIRD]
    for query in (f"id={THIRD}", "address=10.0.0.2:8300"):
        response = await wire("DELETE", f"{path}?{query}")
        assert (response.status, response.body) == (200, b"")
    assert replica.member_ids() == [ME]


@pytest.mark.parametrize("nodes", [3])
async def test_transfer_leader(wire: Wire, replica: ObservedReplica) -> None:
    path = "/v1/operator/raft/transfer-leader"
    assert (await wire("POST", path)).json == {"Success": True}
    assert not replica.is_leader
    assert (await wire("POST", f"{path}?id={ME}")).json == {"Success": True}
    assert replica.is_leader
    assert (await wire("POST", f"{path}?id=x")).status == 500


async def test_only_voter_cannot_transfer_leadership(wire: Wire, replica: ObservedReplica) -> None:
    assert (await wire("POST", "/v1/operator/raft/transfer-leader")).status == 500
    assert replica.is_leader


# --- metrics and web UI ---------------------------------------------------------------------


async def test_metrics_count_requests_and_show_the_replica(kv: Kv) -> None:
    await kv.put("a", "1")
    await kv.get("a")
    body = (await kv.wire("GET", "/metrics")).text
    assert 'kvnode_http_requests_total{method="PUT",route="/v1/kv/",status="200"}' in body
    assert 'kvnode_http_request_duration_seconds_bucket{le="+Inf",route="/v1/kv/"}' in body
    for name in ("kvnode_raft_term", "kvnode_raft_applied_index", "kvnode_store_keys"):
        assert f"\n{name} " in body


async def test_agent_metrics_has_consuls_format(wire: Wire) -> None:
    document = (await wire("GET", "/v1/agent/metrics")).json
    assert list(document) == ["Timestamp", "Gauges", "Points", "Counters", "Samples"]
    assert any(gauge["Name"] == "kvnode_raft_term" for gauge in document["Gauges"])
    response = await wire("GET", "/v1/agent/metrics?format=prometheus")
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert "# TYPE kvnode_raft_term gauge" in response.text


async def test_openapi_names_every_route(wire: Wire) -> None:
    response = await wire("GET", "/openapi.json")
    assert response.headers["content-type"] == "application/json"
    document = json.loads(response.body)
    assert document["openapi"].startswith("3.")
    assert {"/v1/kv/{key}", "/kv/{key}", "/pods", "/health/ready"} <= set(document["paths"])


async def test_web_ui_has_a_strict_content_security_policy(wire: Wire) -> None:
    page = await wire("GET", "/ui/")
    assert page.status == 200
    assert page.headers["content-type"] == "text/html; charset=utf-8"
    policy = page.headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert b"http://" not in page.body.replace(b"http://www.w3.org", b"")
    assert b"https://" not in page.body
    script = await wire("GET", "/ui/app.js")
    assert script.headers["content-type"] == "text/javascript; charset=utf-8"
    again = await wire("GET", "/ui/app.js", headers={"If-None-Match": script.headers["etag"]})
    assert (again.status, again.body) == (304, b"")
    assert (await wire("GET", "/ui/style.css")).headers["content-type"].startswith("text/css")
    assert (await wire("GET", "/ui/none.js")).status == 404
    assert (await wire("GET", "/ui/__init__.py")).status == 404


async def test_put_proposes_the_decoded_key_and_the_exact_value(
    kv: Kv, replica: ObservedReplica
) -> None:
    await kv.put("a b", b"\x00\xff", "flags=3&cas=0")
    assert replica.commands == [KvSet(f"{kv.prefix}a b".encode(), b"\x00\xff", 3, 0)]
    assert replica.store.applied_index > Index(0)
