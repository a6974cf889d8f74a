"""The record of administrative changes names each author, holds no secret, and obeys the ACLs."""

import json
from unittest.mock import Mock

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.api.auth.acl_changes import with_changes
from kvnode.server.api.http.routes.access import batch_writer
from kvnode.server.api.http.routes.access.acl_crud import plan_method_removal
from kvnode.server.core.acl.models import hashed
from kvnode.server.core.store.admin_log import NOBODY
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.acl import raw_acl_key
from kvnode.server.core.store.encoding.records import ADMIN_LOG, key_range
from kvnode.server.core.wire_limits import ENTRY_BYTES_MAX
from kvnode.server.replication.replica.codec import encode
from tests.support.acl.logins import CONFIG, login, prepare, signed
from tests.support.http.endpoint import MANAGEMENT

READ, WRITE = 'key "a" { policy = "read" }', 'key "a" { policy = "write" }'


async def send(client, method, path, body=None, secret=MANAGEMENT):
    response = await client.request(
        method, path, json.dumps(body).encode() if body else b"", secret
    )
    assert response.status == 200, response.body
    return response.json if response.body else None


async def changes(client, query="", secret=MANAGEMENT):
    return (await send(client, "GET", f"/v1/changes?{query}", secret=secret))["Changes"]


def summary(found):
    return [(each["Action"], each["Kind"], each["Name"]) for each in found]


async def test_policy_has_its_author_and_both_values(acl_client):
    editor = await acl_client.token('acl = "write"')
    policy = await acl_client.make("policy", Name="shop", Rules=WRITE)
    path = f"/v1/acl/policy/{policy['ID']}"
    for _ in range(2):  # the second write changes nothing
        await send(acl_client, "PUT", path, {"Name": "store", "Rules": READ}, editor["SecretID"])
    await send(acl_client, "DELETE", path)
    deleted, edited, _ = found = await changes(acl_client, f"name={policy['ID'][:8]}")
    assert summary(found) == [
        ("delete", "policy", "store"),
        ("update", "policy", "store (was shop)"),
        ("create", "policy", "shop"),
    ]
    assert (edited["Old"]["Rules"], edited["New"]["Rules"], deleted["New"]) == (WRITE, READ, None)
    for query in (
        f"author={editor['AccessorID'][:6].upper()}",
        f"since={edited['Index'] - 1}&until={edited['Index']}",
        "kind=policy,role&name=WAS",
    ):
        assert await changes(acl_client, query) == [edited]
    assert await changes(acl_client, "limit=1") == [deleted]
    assert await changes(acl_client, "until=2001-01-01T00:00:00Z") == []
    assert (await acl_client.request("GET", "/v1/changes?kind=key")).status == 400


async def test_no_secret_is_stored(acl_client):
    same = "7c0b8a1e-1111-4222-8333-444444444444"
    tokens = [
        await acl_client.make("token"),
        await acl_client.make("token", AccessorID=same, SecretID=same),
    ]
    config = {"OIDCDiscoveryURL": "https://idp.invalid", "OIDCClientID": "kv",
              "OIDCClientSecret": "hush-hush", "AllowedRedirectURIs": ["https://kv.invalid/cb"]}  # fmt: skip
    await acl_client.make("auth-method", Name="people", Type="oidc", Config=config)
    await send(acl_client, "DELETE", "/v1/acl/auth-method/people")
    for token in tokens:
        await send(acl_client, "DELETE", f"/v1/acl/token/{token['AccessorID']}")
    assert len(await changes(acl_client)) == 6
    rows = acl_client.node.replica.store.engine.scan(*key_range(ADMIN_LOG, b""))
    stored = b"".join(record for _, record in rows).decode(errors="replace")
    secrets = [token["SecretID"] for token in tokens]
    for secret in (*secrets, *map(hashed, secrets), "hush-hush", "salt"):
        assert secret not in stored


async def test_logins_have_a_ring_of_their_own(acl_client, monkeypatch):
    monkeypatch.setattr("kvnode.server.core.store.admin_log.CHANGES_MAX", 3)
    await prepare(acl_client, CONFIG)
    await acl_client.make("token", Description="kept")
    tokens = [(await login(acl_client, signed(sub=str(number)))).json for number in range(5)]
    await send(acl_client, "POST", "/v1/acl/logout", secret=tokens[0]["SecretID"])
    found = await send(acl_client, "GET", "/v1/changes")
    assert found["Truncated"] == ["login"]
    assert [each["Kind"] for each in found["Changes"]] == [
        *["login"] * 3, "token", "binding-rule", "auth-method", "role", "policy",
    ]  # fmt: skip
    authors = [tokens[number]["AccessorID"] for number in (0, 4, 3)]
    assert [each["Author"] for each in found["Changes"][:3]] == authors
    since = found["Changes"][2]["Index"]
    assert not (await send(acl_client, "GET", f"/v1/changes?since={since}"))["Truncated"]


async def test_large_descriptions_do_not_prevent_the_deletion_of_a_method(acl_client):
    await prepare(acl_client, CONFIG)
    rule = {
        "AuthMethod": "m",
        "BindType": "service",
        "BindName": "a",
        "Description": "\x01" * 16000,
    }
    for _ in range(ENTRY_BYTES_MAX // 96_000 + 1):
        await acl_client.make("binding-rule", **rule)
    rows = acl_client.node.replica.store.acl_rows
    command = finish(plan_method_removal("m", rows)).command(0)
    assert len(encode(with_changes(command, rows, NOBODY))) < ENTRY_BYTES_MAX
    await send(acl_client, "DELETE", "/v1/acl/auth-method/m")
    assert summary(await changes(acl_client, "kind=auth-method"))[0][0] == "delete"


async def test_deletion_of_many_tokens_reads_their_role_once(acl_client):
    await prepare(acl_client, CONFIG)
    for number in range(5):
        await login(acl_client, signed(sub=str(number)))
    rows = acl_client.node.replica.store.acl_rows
    source = Mock(wraps=rows)
    command = with_changes(finish(plan_method_removal("m", rows)).command(0), source, NOBODY)
    tokens = [json.loads(change.old) for change in command.changes if change.kind == "login"]
    assert [token["Roles"][0]["Name"] for token in tokens] == ["team-red"] * 5
    read = [call.args[0] for call in source.get.call_args_list]
    assert read.count(raw_acl_key("role", tokens[0]["Roles"][0]["ID"])) == 1


async def test_removal_of_an_expired_token_is_not_blamed_on_a_bystander(acl_client, monkeypatch):
    await acl_client.make("token", Description="brief", ExpirationTTL="1m")
    replica = acl_client.node.replica
    later = replica.wall_clock.time() + 120
    monkeypatch.setattr(replica.wall_clock, "time", lambda: later)
    await acl_client.make("token")
    assert len(await changes(acl_client, "name=brief")) == 1, "one clock does not decide"
    monkeypatch.setattr(replica, "cluster_time", lambda: ClusterTime(earliest=int(later * 1e6)))
    await acl_client.make("token")
    expired, _ = await changes(acl_client, "name=brief")
    assert expired["Action"] == "expire"
    assert "Author" not in expired


async def test_idle_scans_for_expired_tokens_pause_only_for_a_second(acl_client, monkeypatch):
    replica, scan = acl_client.node.replica, Mock(wraps=batch_writer.expired_token_rows)
    now = replica.wall_clock.time()
    monkeypatch.setattr(batch_writer, "expired_token_rows", scan)
    monkeypatch.setattr(replica.wall_clock, "time", lambda: now)
    for _ in range(12):
        await acl_client.make("token")
    assert scan.call_count == 10
    now += 1
    await acl_client.make("token")
    assert scan.call_count == 11


async def test_reader_sees_only_what_its_token_may_read(acl_client):
    for name in ("web", "db"):
        await send(acl_client, "PUT", "/v1/agent/service/register", {"Name": name})
        await send(acl_client, "PUT", f"/v1/agent/service/maintenance/{name}?enable=true")
    await send(acl_client, "PUT", "/quotas/shop/?keys=5")
    nodes = 'node_prefix "" { policy = "read" }\n'
    for rules, kinds, names in (
        ('acl = "read"', {"token", "policy"}, set()),
        ('operator = "read"', {"quota"}, set()),
        (nodes + 'service "web" { policy = "read" }', {"maintenance"}, {"web"}),
        ('service_prefix "" { policy = "read" }', set(), set()),
    ):
        secret = (await acl_client.token(rules))["SecretID"]
        found = await send(acl_client, "GET", "/v1/changes", secret=secret)
        assert {each["Kind"] for each in found["Changes"]} == kinds
        assert {each["Name"] for each in found["Changes"]} & {"web", "db"} == names
        assert "maintenance" in found["Hidden"]
        assert ("policy" in found["Hidden"]) != ("policy" in kinds)
    assert not (await send(acl_client, "GET", "/v1/changes"))["Hidden"]


@pytest.mark.parametrize(
    "ending",
    [
        "service/maintenance/web-1?enable=false",
        "check/deregister/_service_maintenance:web-1",
        "service/deregister/web-1",
    ],
)
async def test_maintenance_is_recorded_however_it_ends(acl_client, ending):
    team = await acl_client.token('service "web" { policy = "write" }')
    await send(acl_client, "PUT", "/v1/agent/service/register", {"Name": "web", "ID": "web-1"})
    path = "/v1/agent/service/maintenance/web-1?enable=true&reason=kernel"
    await send(acl_client, "PUT", path, secret=team["SecretID"])
    await send(acl_client, "PUT", f"/v1/agent/{ending}")
    _, began = found = await changes(acl_client, "kind=maintenance")
    assert summary(found) == [("disable", "maintenance", "web"), ("enable", "maintenance", "web")]
    assert (began["ID"], began["New"]["Reason"]) == ("web-1", "kernel")
    assert began["Author"] == team["AccessorID"] != found[0]["Author"]


async def test_restore_keeps_the_record_and_adds_itself(acl_client):
    archive = (await acl_client.request("GET", "/v1/snapshot")).body
    await send(acl_client, "PUT", "/limits/10.0.0.7?rate=5")
    await send(acl_client, "PUT", "/v1/kv/lost")
    assert (await acl_client.request("PUT", "/v1/snapshot", archive)).status == 200
    restore, limit = await changes(acl_client)
    assert (restore["Kind"], restore["Old"]["Keys"], restore["New"]["Keys"]) == ("restore", 1, 0)
    assert restore["Author"] == limit["Author"]
    assert (limit["Name"], limit["New"]) == ("10.0.0.7", {"Rate": 5})
