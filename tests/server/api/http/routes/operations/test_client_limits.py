"""Setting, listing, lifting and restoring the limits of single clients."""

import uuid
from urllib.parse import quote

import pytest

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive.client_limits import archived_client_limits
from kvnode.server.api.backup.archive.state import EXTRA
from kvnode.server.core.acl.builtin import ANONYMOUS_ID
from kvnode.server.core.store.client_limits import CLIENT_LIMITS_MAX
from kvnode.server.core.store.commands.client_limit import SetClientLimit
from kvnode.server.replication.replica.codec import decode_foreign, encode
from tests.support.acl.client import AclClient, secret_for
from tests.support.server import HttpNode, Start

LIMIT = "/limits/192.0.2.1"
LONGEST = "192.0.2.7%".ljust(128, "a")
LISTED = [{"Client": "192.0.2.1", "Kind": "address", "RequestsPerSecond": 2.5, "Description": ""}]


async def test_writes_report_whether_they_changed_anything(node: HttpNode) -> None:
    assert await node.request_json("PUT", f"{LIMIT}?rate=2.5") is True
    assert await node.request_json("PUT", "/limits/::ffff:192.0.2.1?rate=2.5") is False
    assert await node.request_json("GET", "/limits") == LISTED
    assert [await node.request_json("DELETE", LIMIT) for _ in range(2)] == [True, False]
    assert await node.request_json("GET", "/limits") == []


async def test_limit_that_would_have_no_effect_is_rejected(start: Start) -> None:
    node = await start(acls=True)
    for rate in ("", "?rate=0", "?rate=-1", "?rate=nan", "?rate=0.0001", "?rate=1000001"):
        assert (await node.request("PUT", LIMIT + rate)).status == 400, rate
    assert (await node.request("PUT", f"/limits/{uuid.uuid4()}?rate=1")).status == 400
    for client in ("", "host", "192.0.2.0/24", "%00", ANONYMOUS_ID, node.token):
        response = await node.request("PUT", f"/limits/{client}?rate=1&deleted")
        assert response.status == 400, client
        assert node.token not in response.text
    assert await node.request_json("GET", "/limits") == []


@pytest.mark.parametrize(
    ("policy", "statuses"),
    [("deny", [403, 403, 403]), ("read", [200, 403, 403]), ("write", [200, 200, 200])],
)
async def test_limits_need_operator_permissions(
    start: Start, policy: str, statuses: list[int]
) -> None:
    node = await start(acls=True)
    secret = await secret_for(AclClient(node), f'operator = "{policy}"')
    requests = [("GET", "/limits"), ("PUT", f"{LIMIT}?rate=1"), ("DELETE", LIMIT)]
    assert [(await node.request(*each, token=secret)).status for each in requests] == statuses


async def test_secret_in_another_case_is_not_stored_as_an_accessor(start: Start) -> None:
    node = await start(acls=True)
    secret = await secret_for(AclClient(node), 'operator = "read"')
    assert (await node.request("PUT", f"/limits/{secret.upper()}?rate=1&deleted")).status == 400


async def test_description_needs_acl_read(start: Start) -> None:
    node = await start(acls=True)
    token = await node.request_json("PUT", "/v1/acl/token", {"Description": "shop"})
    await node.request_json("PUT", f"/limits/{token['AccessorID']}?rate=1")
    client = AclClient(node)
    for rules, description in [("", ""), ('acl = "read"', "shop")]:
        secret = await secret_for(client, f'operator = "read"\n{rules}')
        (limit,) = (await node.request("GET", "/limits", token=secret)).json
        assert limit["Description"] == description


async def test_full_table_still_accepts_changes(node: HttpNode) -> None:
    for number in range(CLIENT_LIMITS_MAX):
        await node.request_json("PUT", f"/limits/192.0.2.{number}?rate=1")
    assert (await node.request("PUT", "/limits/198.51.100.1?rate=1")).status == 409
    assert await node.request_json("PUT", f"{LIMIT}?rate=2") is True


@pytest.mark.real_time
async def test_restore_replaces_the_limits(node: HttpNode) -> None:
    await node.request_json("PUT", f"{LIMIT}?rate=2.5")
    await node.request_json("PUT", "/quotas/a?keys=1")
    archive = (await node.request("GET", "/v1/snapshot")).body
    await node.request_json("DELETE", LIMIT)
    await node.request_json("PUT", "/limits/192.0.2.2?rate=1")
    assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
    assert await node.request_json("GET", "/limits") == LISTED
    assert list(node.replica.store.client_limits) == ["192.0.2.1"]


@pytest.mark.real_time
async def test_only_a_name_that_an_archive_can_hold_is_accepted(node: HttpNode) -> None:
    path = f"/limits/{quote(LONGEST)}"
    assert (await node.request("PUT", f"{path}a?rate=1")).status == 400
    assert await node.request_json("PUT", f"{path}?rate=1") is True
    archive = (await node.request("GET", "/v1/snapshot")).body
    assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
    assert list(node.replica.store.client_limits) == [LONGEST]


@pytest.mark.real_time
async def test_stored_name_that_is_too_long_is_lifted_or_omitted_by_a_restore(
    node: HttpNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = f"/limits/{quote(LONGEST)}a"
    with monkeypatch.context() as patch:  # as in 0.8.0
        patch.setattr(
            "kvnode.server.api.http.routes.operations.client_limits.NAME_CHARACTERS_MAX", 1000
        )
        await node.request_json("PUT", f"{path}?rate=1")
    await node.request_json("PUT", f"{LIMIT}?rate=2.5")
    archive = (await node.request("GET", "/v1/snapshot")).body
    assert await node.request_json("DELETE", path) is True
    assert (await node.request("PUT", "/v1/snapshot", archive)).status == 200
    assert await node.request_json("GET", "/limits") == LISTED


def test_follower_can_forward_the_lifting_of_a_name_that_is_too_long() -> None:
    command = SetClientLimit(f"{LONGEST}a", "", 0)
    assert decode_foreign(encode(command), 1000) == command


@pytest.mark.parametrize(
    "limits",
    [
        [1],
        [[b"a", b""]],
        [[b"\xff", b"", 1]],
        [[b"a", b"", 0]],
        [[b"a" * 129, b"", 1]],
        [[b"%d" % number, b"", 1] for number in range(CLIENT_LIMITS_MAX + 1)],
    ],
)
def test_archive_with_invalid_limits_is_rejected(limits: list[object]) -> None:
    with pytest.raises(BadArchive):
        archived_client_limits({EXTRA: {b"ClientLimits": limits}})
