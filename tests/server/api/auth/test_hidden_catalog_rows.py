"""A row that a token may not read is not treated as a row that does not exist."""

import asyncio
import json

import pytest

from kvnode.server.core.store.commands.acl import read_acl_index
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import RELEASE
from tests.support.acl.client import secret_for, start_with_acls
from tests.support.consul import consul
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import Wire
from tests.support.waiting import until

__all__ = ["consul"]

WRITER = 'service "web" { policy = "write" }'
READER = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
OTHER = 'event_prefix "" { policy = "read" }\nagent_prefix "" { policy = "read" }'
SETUP = [
    ("agent/service/register", {"ID": "web1", "Name": "web", "Check": {"TTL": "1h"}}),
    ("agent/service/register", {"Name": "db", "Check": {"TTL": "1h"}}),
    ("agent/check/register", {"Name": "disk", "TTL": "1h", "Status": "passing"}),
    ("event/fire/deploy?service=db", {}),
]
GET_CHECK = [{"Check": {"Verb": "get", "Check": {"Node": "kvnode-0", "CheckID": "service:web1"}}}]
HEALTH = "GET agent/health/service/"
MAINTENANCE = "PUT agent/service/maintenance/"
STEPS = [
    # Rules, request, status, and a part of the body.
    (WRITER, HEALTH + "name/web", 503, '"CheckID":"disk"'),
    (WRITER, HEALTH + "id/web1", 503, '"AggregatedStatus":"critical"'),
    (WRITER, HEALTH + "name/db", 403, ""),
    (WRITER, HEALTH + "name/absent", 403, ""),
    (WRITER, HEALTH + "id/db", 403, ""),
    (WRITER, HEALTH + "id/absent", 404, ""),
    (WRITER, "GET agent/service/db", 403, ""),
    (WRITER, "GET agent/checks", 200, '{"service:web1"'),
    (WRITER, "GET health/checks/web", 200, "[]"),
    (WRITER, "GET health/state/any", 200, "[]"),
    (WRITER, "PUT txn", 200, '"CheckID":"service:web1"'),
    (WRITER, "PUT agent/check/pass/service:db", 403, ""),
    (WRITER, "PUT agent/check/pass/absent", 500, "absent"),
    (WRITER, "PUT agent/check/pass/service:web1", 200, ""),
    (WRITER, HEALTH + "name/web", 200, ""),
    (READER, MAINTENANCE + "web1?enable=false", 403, ""),
    (WRITER, MAINTENANCE + "web1?enable=true", 200, ""),
    (READER, MAINTENANCE + "web1?enable=true", 403, ""),
    (WRITER, HEALTH + "name/web", 503, '"AggregatedStatus":"maintenance"'),
    (WRITER, MAINTENANCE + "web1?enable=false", 200, ""),
    (WRITER, HEALTH + "name/web", 200, ""),
    (WRITER, MAINTENANCE + "db?enable=false", 403, ""),
    (WRITER, "PUT agent/maintenance?enable=false", 403, ""),
    (WRITER, "PUT agent/service/deregister/db", 403, ""),
    (OTHER, "GET event/list", 200, '"Name":"deploy"'),
    (OTHER, "GET agent/self", 200, '"services":"2"'),
]


@pytest.fixture
def consul_settings():
    tokens = {"master": MANAGEMENT, "agent": MANAGEMENT}
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}}


async def check_steps(wire) -> None:
    async def manage(method: str, path: str, document: object = None):
        body = "" if document is None else json.dumps(document)
        return await wire(method, f"/v1/{path}", body, headers={"X-Consul-Token": MANAGEMENT})

    for path, document in SETUP:
        assert (await manage("PUT", path, document)).status == 200
    # Consul gossips the event.
    await wire.until("/v1/event/list", lambda events: events.json, {"X-Consul-Token": MANAGEMENT})
    secrets = {}
    for number, rules in enumerate((WRITER, READER, OTHER)):
        await manage("PUT", "acl/policy", {"Name": f"p{number}", "Rules": rules})
        token = await manage("PUT", "acl/token", {"Policies": [{"Name": f"p{number}"}]})
        secrets[rules] = token.json["SecretID"]
    for rules, request, status, part in STEPS:
        method, path = request.split()
        body = json.dumps(GET_CHECK) if path == "txn" else ""
        response = await wire(
            method, f"/v1/{path}", body, headers={"X-Consul-Token": secrets[rules]}
        )
        assert response.status == status, (request, response.body)
        assert part in response.body.decode(), (request, response.body)


async def test_agent_routes_authorize_and_then_use_all_rows(acl_client) -> None:
    await check_steps(acl_client.node.wire)


@pytest.mark.integration
async def test_consul_gives_the_same_responses(consul) -> None:
    try:
        await check_steps(consul)
    finally:
        await consul.close()


async def register(acl_client, **service: object) -> None:
    body = json.dumps(service).encode()
    assert (await acl_client.request("PUT", "/v1/agent/service/register", body)).status == 200


async def test_check_under_a_former_service_name_still_counts(start) -> None:
    acl_client = await start_with_acls(start)
    await register(acl_client, ID="one", Name="old", Check={"TTL": "1h"})
    await register(acl_client, ID="one", Name="web")
    query = json.dumps({"Name": "q", "Service": {"Service": "web"}}).encode()
    await acl_client.request("POST", "/v1/query", query)
    secret = await secret_for(acl_client, READER)
    assert len((await acl_client.request("GET", "/v1/health/service/web", secret=secret)).json) == 1
    assert (
        await acl_client.request("GET", "/v1/health/service/web?passing", secret=secret)
    ).json == []
    assert (await acl_client.request("GET", "/v1/query/q/execute", secret=secret)).json[
        "Nodes"
    ] == []


async def test_deregistering_an_absent_service_succeeds_without_a_log_entry(start) -> None:
    acl_client = await start_with_acls(start)
    writer, reader = await secret_for(acl_client, WRITER), await secret_for(acl_client, READER)
    acl_client.node.replica.commands.clear()
    for kind in ("service", "check"):
        path = f"/v1/agent/{kind}/deregister/absent"
        statuses = [
            (await acl_client.request("PUT", path, secret=each)).status for each in (writer, reader)
        ]
        assert statuses == [200, 403]
    node = json.dumps({"Node": "kvnode-0"}).encode()
    assert (await acl_client.request("PUT", "/v1/catalog/deregister", node, writer)).status == 403
    assert acl_client.node.replica.commands == []


async def test_hidden_rows_change_neither_usage_nor_filters_on_services(start) -> None:
    acl_client = await start_with_acls(start)
    await register(acl_client, Name="web")
    secret = await secret_for(acl_client, f'{WRITER}\noperator = "read"')
    usage = [
        await acl_client.request("GET", "/v1/operator/usage", secret=each)
        for each in (secret, MANAGEMENT)
    ]
    assert usage[0].json["Usage"] == usage[1].json["Usage"]
    path = "/v1/catalog/services?filter="
    assert (await acl_client.request("GET", path + "ServiceName==web", secret=secret)).json == {
        "web": []
    }
    assert (await acl_client.request("GET", path + 'Node=="kvnode-0"', secret=secret)).json == {}


async def test_writing_a_prepared_query_is_not_an_acl_change(start) -> None:
    acl_client = await start_with_acls(start)
    get = acl_client.node.replica.store.engine.get

    async def send(method: str, path: str, body: bytes = b""):
        wire = Wire("127.0.0.1", acl_client.node.server.port)
        try:
            return await wire(method, path, body, headers={"X-Consul-Token": MANAGEMENT})
        finally:
            await wire.close()

    async def create(name: str) -> int:
        body = json.dumps({"Name": name, "Service": {"Service": "web"}}).encode()
        return int((await send("POST", "/v1/query", body)).status)

    assert await create("before") == 200
    acl_index, index = read_acl_index(get), int((await send("GET", "/v1/query")).index)
    waiting = asyncio.create_task(send("GET", f"/v1/query?index={index}"))
    await until(lambda: acl_client.node.server.admission_control.parked)
    assert sorted(await asyncio.gather(create("after"), create("after"))) == [200, 500]
    listed = await waiting
    assert len(listed.json) == 2
    assert int(listed.index) > index
    assert read_acl_index(get) == acl_index


async def test_renewal_is_authorized_on_a_node_that_does_not_know_the_session_yet(start) -> None:
    acl_client = await start_with_acls(start)
    secret, replica = await secret_for(acl_client, WRITER), acl_client.node.replica
    session = "33333333-3333-4333-8333-333333333333"
    path = f"/v1/session/renew/{session}"
    assert (await acl_client.request("PUT", path, secret=secret)).status == 404
    read = replica.read

    def catch_up(consistency, done) -> None:
        if replica.store.session(session) is None:
            command = SessionCreate(session, "", "kvnode-0", 0, RELEASE, "", 0, (), ())
            replica.apply(command)
        read(consistency, done)

    replica.read = catch_up
    assert (await acl_client.request("PUT", path, secret=secret)).status == 403
    assert (await acl_client.request("PUT", path)).status == 200
