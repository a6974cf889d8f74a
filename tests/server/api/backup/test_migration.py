"""A restore for a migration differs from a plain one in its keys, ACLs, sessions and indexes."""

from typing import Any

import pytest

from kvnode.server.api.backup.archive.state import ACL_TOKEN, REGISTER
from kvnode.server.api.backup.archive.state import SESSION as SESSION_RECORD
from kvnode.server.core.store.migration import migration_index
from tests.server.api.backup.sites import ANOTHER_ID, PATH, Site
from tests.support.archives import ID, SESSION, archive, key, state
from tests.support.server import Start
from tests.support.store.checks import check

MIGRATE = f"{PATH}/migrate?report"
AGAIN = f"{MIGRATE}&existing-keys=replace"
AGENT = [
    (REGISTER, {b"Node": b"ca", b"Service": {b"ID": b"web", b"Service": b"web"}}),
    (REGISTER, {b"Node": b"ca", b"Check": {b"CheckID": b"serfHealth", b"Status": b"passing"}}),
]


@pytest.fixture
async def site(start: Start) -> Site:
    return Site(await start(acls=True))


def with_lock(ttl: bytes, *checks: bytes) -> bytes:
    session = (SESSION_RECORD, SESSION | {b"TTL": ttl, b"NodeChecks": checks})
    return archive(state([*AGENT, session, key(b"lock", Session=ID.encode())]))


def with_token(secret: str) -> bytes:
    return archive(state([(ACL_TOKEN, {b"AccessorID": "0" + secret[1:], b"SecretID": secret})]))


@pytest.mark.parametrize(
    ("ttl", "checks", "remaining"),
    [
        (b"15s", [b"serfHealth"], []),
        (b"", [], []),
        (b"", [b"serfHealth"], ["serfHealth"]),
        (b"15s", [b"serfHealth", b"disk"], ["serfHealth", "disk"]),
    ],
)
async def test_only_a_ttl_replaces_the_agents_check(
    site: Site, ttl: bytes, checks: list[bytes], remaining: list[str]
) -> None:
    report = (await site.request("PUT", MIGRATE, with_lock(ttl, *checks))).json
    (session,) = await site.send("GET", "/v1/session/list")
    assert (session["Node"], session["NodeChecks"]) == ("ca", remaining)
    assert (await site.send("GET", "/v1/kv/lock"))[0]["Session"] == ID
    assert (ID in "".join(report["Warnings"])) == bool(remaining)
    assert (report["Index"], report["Skipped"]) == (1_000_019, [])
    assert check(site.node.replica.store) == []


@pytest.mark.parametrize("is_in_archive", [True, False])
async def test_session_whose_check_exists_causes_no_warning(
    site: Site, is_in_archive: bool
) -> None:
    records = []
    if is_in_archive:
        node = b"db"
        disk = {b"CheckID": b"disk", b"Name": b"disk", b"Status": b"passing"}
        records.append((REGISTER, {b"Node": node, b"Address": b"192.0.2.1", b"Check": disk}))
    else:
        node = site.node.replica.status().name.encode()
        own = {"Name": "disk", "TTL": "1h", "Status": "passing"}
        await site.send("PUT", "/v1/agent/check/register", own)
    records.append((SESSION_RECORD, SESSION | {b"Node": node, b"NodeChecks": [b"disk"]}))
    assert (await site.request("PUT", MIGRATE, archive(state(records)))).json["Warnings"] == []
    assert len(await site.send("GET", "/v1/session/list")) == 1


async def test_plain_restore_is_not_a_migration(site: Site) -> None:
    report = await site.restore(with_lock(b"15s", b"serfHealth"))
    assert (report["Index"], len(report["Skipped"])) == (19, 1)
    assert (await site.send("GET", "/v1/session/list"))[0]["NodeChecks"] == ["serfHealth"]
    assert await site.send("GET", "/v1/kv/?keys") == ["lock"]


async def test_backup_from_a_migration_does_not_resume_it(site: Site) -> None:
    await site.request("PUT", MIGRATE, with_lock(b"15s", b"serfHealth"))
    assert migration_index(site.node.replica.store)
    await site.restore(await site.save())
    assert not migration_index(site.node.replica.store)
    assert await site.send("GET", "/v1/kv/?keys") == ["lock"]


async def test_clients_key_with_the_markers_name_is_ordinary_data(site: Site) -> None:
    await site.send("PUT", "/v1/kv/kvnode/migrating", "mine")
    await site.restore(await site.save())
    assert not migration_index(site.node.replica.store)
    assert await site.send("GET", "/v1/kv/kvnode/migrating?raw") == "mine"


async def test_repetition_needs_consent_and_replaces_the_acls(site: Site) -> None:
    async def statuses() -> list[Any]:
        path = "/v1/acl/token/self"
        return [(await site.request("GET", path, secret=each)).status for each in (ID, ANOTHER_ID)]

    assert (await site.request("PUT", MIGRATE, with_token(ID))).status == 200
    assert (await site.request("PUT", MIGRATE, with_token(ANOTHER_ID))).status == 409
    assert await statuses() == [200, 403]
    assert (await site.request("PUT", AGAIN, with_token(ANOTHER_ID))).json["ACLs"] == "replaced"
    assert await statuses() == [403, 200]


async def test_keys_of_a_finished_migration_are_not_replaced(site: Site) -> None:
    await site.request("PUT", MIGRATE, with_lock(b"15s"))
    await site.send("DELETE", "/v1/kv/kvnode/migrating")
    await site.send("PUT", "/v1/kv/new", 1)
    for path in (MIGRATE, AGAIN):
        response = await site.request("PUT", path, with_lock(b"15s"))
        assert (response.status, "migration is over" in response.text) == (409, True)
    assert await site.send("GET", "/v1/kv/?keys") == ["lock", "new"]
    await site.send("DELETE", "/v1/kv/?recurse")
    assert (await site.request("PUT", AGAIN, with_lock(b"15s"))).status == 200


async def test_archive_of_kvnode_is_rejected(site: Site) -> None:
    member = (REGISTER, {b"Node": b"n1", b"Kvnode": {b"Member": True}})
    response = await site.request("PUT", MIGRATE, archive(state([member])))
    assert (response.status, "archive of Consul" in response.text) == (400, True)
