"""Concurrently created objects share a log entry, but fail independently."""

import asyncio
import json
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvnode.errors import PermissionDenied
from kvnode.server.api.http.routes.access import batch_writer
from kvnode.server.core.acl.lookup import find_all
from kvnode.server.core.acl.models import Role, Token, put
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.client import AclClient, secret_for
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica


async def test_batch_is_rebuilt_after_a_conflict_without_failed_or_cancelled_logins(monkeypatch):
    monkeypatch.setattr(batch_writer, "_BATCH_CPU_S", 60.0)
    replica: Any = ObservedReplica()
    write = replica.write

    def write_after_another_node(command, done):
        replica.write = write
        write(AclWrite(0, (put(Role("r", "r")),)), lambda *_: None)
        write(command, done)
        logins[0].cancel()

    def deny(_):
        raise PermissionDenied

    replica.write = write_after_another_node
    builds = [lambda _, name=name: Token(name, name) for name in "abc"] + [deny, lambda _: None]
    writer = batch_writer.BatchWriter(replica)
    logins = [asyncio.create_task(writer.write_login(build)) for build in builds]
    _, b, c, denied, withdrawn = await asyncio.gather(*logins, return_exceptions=True)
    assert list(find_all(replica.store.engine, Token)) == [b, c]
    assert b.create_index == c.create_index
    assert isinstance(denied, PermissionDenied)
    assert withdrawn is None


async def create_together(
    client: AclClient, kind: str, bodies: list[Any], secret: str = MANAGEMENT, before: Any = None
) -> Any:
    """Send creations, and queue them together once all have arrived and ``before`` has run."""
    arrived, write = [], batch_writer.BatchWriter.write
    have_all_arrived = asyncio.Event()

    async def write_together(self, build):
        arrived.append(build)
        if len(arrived) == len(bodies):
            if before is not None:
                await before()
            asyncio.get_running_loop().call_soon(have_all_arrived.set)
        await have_all_arrived.wait()
        return await write(self, build)

    async def send(body: Any) -> Any:
        wire = Wire(client.node.wire.host, client.node.wire.port)
        try:
            return await wire(
                "PUT", f"/v1/acl/{kind}", json.dumps(body), {"X-Consul-Token": secret}
            )
        finally:
            await wire.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batch_writer, "_BATCH_CPU_S", 60.0)
        patch.setattr(batch_writer.BatchWriter, "write", write_together)
        return await asyncio.gather(*map(send, bodies))


@pytest.mark.parametrize("kind", ["policy", "role", "token"])
async def test_creations_share_an_entry_and_are_each_recorded(acl_client: AclClient, kind: str):
    bodies = [{"Description" if kind == "token" else "Name": name} for name in "abc"]
    replica = acl_client.node.replica
    with capture_logs() as logs:
        responses = await create_together(acl_client, kind, bodies)
    assert len({response.json["CreateIndex"] for response in responses}) == 1
    assert sorted(change.name for change in replica.commands[-1].changes) == list("abc")
    assert sum(line["event"] == "object_changed" for line in logs) == 3


ONE_ID = "6f1d2c3b-4a59-4e68-8b7a-9c0d1e2f3a4b"


@pytest.mark.parametrize(
    ("kind", "bodies"),
    [
        ("policy", [{"Name": "a"}, {"Name": "a"}]),
        ("role", [{"Name": "a"}, {"name": "a"}]),
        ("token", [{"SecretID": ONE_ID}, {"SecretID": ONE_ID}]),
        ("token", [{"AccessorID": ONE_ID}, {"AccessorID": ONE_ID}]),
        ("token", [{"AccessorID": ONE_ID}, {"SecretID": ONE_ID}]),
    ],
)
async def test_only_one_concurrent_creation_gets_a_name(acl_client: AclClient, kind, bodies):
    responses = await create_together(acl_client, kind, bodies)
    assert sorted(response.status for response in responses) == [200, 500]


async def test_queued_creation_is_denied_once_its_token_is_deleted(acl_client: AclClient):
    secret = await secret_for(acl_client, 'acl = "write"')
    own = (await acl_client.request("GET", "/v1/acl/token/self", secret=secret)).json

    async def delete():
        await acl_client.request("DELETE", f"/v1/acl/token/{own['AccessorID']}")

    (response,) = await create_together(acl_client, "token", [{}], secret=secret, before=delete)
    assert response.status == 403
