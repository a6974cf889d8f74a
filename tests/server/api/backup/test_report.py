"""Everything that a restore leaves out is named, and nothing is left out because of its size."""

import json
from typing import Any

import pytest

from kvnode.server.api.backup.archive import state as kinds
from kvnode.server.core import feature_levels
from kvnode.server.core.acl.builtin import READ_ONLY_ID
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from kvnode.server.core.store.encoding.catalog import CheckDefinition
from tests.server.api.backup.sites import PATH, Site, skipped
from tests.support.archives import ID, SESSION, archive, key, state
from tests.support.replicas import ObservedReplica

NODE = {b"Node": b"db", b"Address": b"10.0.0.7"}


def service(name: bytes, **fields: Any) -> tuple[int, Any]:
    named = {field.encode(): value for field, value in fields.items()}
    return kinds.REGISTER, NODE | {b"Service": {b"ID": name, b"Service": name} | named}


def policy(name: bytes, rules: bytes) -> tuple[int, Any]:
    return kinds.ACL_POLICY, {b"ID": name, b"Name": name, b"Rules": rules}


def token(secret: bytes, *policies: bytes, description: bytes = b"") -> tuple[int, Any]:
    links = [{b"ID": name} for name in policies]
    fields = {b"AccessorID": secret.ljust(36, b"a"), b"SecretID": secret, b"Policies": links}
    return kinds.ACL_TOKEN, fields | {b"Description": description}


async def test_every_unsupported_record_is_named(site: Site) -> None:
    agent = {b"Node": b"agent", b"Address": b"h"}
    ports = [{b"Name": b"a", b"Port": 1}, {b"Name": b"b", b"Port": 2, b"Default": True}]
    rule = {b"AuthMethod": b"jwt", b"BindName": b"x"}
    query = {b"ID": ID, b"Name": b"q", b"Token": b"secret", b"Service": {b"Service": b"web"}}
    records = [
        service(b"many", Ports=ports),
        service(b"one", Ports=ports[:1]),
        service(b"same", Ports=ports[:1], Port=1),
        service(b"other", Ports=ports[:1], Port=3),
        service(b"proxy", Kind=b"connect-proxy"),
        service(b"socket", SocketPath=b"/s"),
        (0, NODE | {b"Check": {b"CheckID": b"of-proxy", b"ServiceID": b"proxy"}}),
        (0, NODE | {b"Check": {b"CheckID": b"os", b"Definition": {b"OSService": b"x"}}}),
        (0, agent | {b"Service": {b"ID": b"web", b"Service": b"web"}}),
        (0, agent | {b"Check": {b"CheckID": b"serfHealth"}}),
        (kinds.PREPARED_QUERY, query),
        (kinds.PREPARED_QUERY, {b"ID": ID[:-1] + "0", b"Name": b"no\x1bservice"}),
        (kinds.ACL_TOKEN, {b"SecretID": b"secret", b"Description": b"legacy"}),
        (kinds.ACL_AUTH_METHOD, {b"Name": b"sso", b"Type": b"aws-iam"}),
        (kinds.ACL_AUTH_METHOD, {b"Name": b"jwt", b"Type": b"jwt"}),
        (kinds.ACL_BINDING_RULE, rule | {b"ID": b"odd", b"BindType": b"unknown"}),
        (kinds.ACL_BINDING_RULE, rule | {b"ID": b"good", b"BindType": b"role"}),
        (12, {b"SourceName": b"web"}),
        (9, {b"MaxTrailingLogs": 250}),
    ]
    report = await site.restore(archive(state(records)))
    assert skipped(report) == {
        "port list": ["db/many", "db/other"],
        "service": ["db/proxy", "db/socket", "agent/web"],
        "check": ["db/of-proxy"],
        "check definition": ["db/os"],
        "token of a prepared query": ["q"],
        "prepared query": ["no?service"],
        "Intention": [],
        "token": ["legacy"],
        "auth method": ["sso"],
        "binding rule": ["jwt/odd"],
    }
    assert "secret" not in str(report)
    services = (await site.send("GET", "/v1/catalog/node/db"))["Services"]
    restored = {name: one["Port"] for name, one in services.items()}
    assert restored == {"many": 2, "one": 1, "same": 1, "other": 3}
    assert [one["ID"] for one in await site.send("GET", "/v1/acl/binding-rules")] == ["good"]
    response = await site.request("PUT", PATH, archive(state([(12, {}), (12, {})])))
    assert (response.body, response.headers["x-kvnode-skipped"]) == (b"", "2")


async def test_scopes_are_merged_only_on_request(site: Site) -> None:
    default = key(b"a", Namespace=b"default", Partition=b"default")
    assert not (await site.restore(archive(state([default]))))["Warnings"]
    records = [default, key(b"b", Namespace=b"blue"), service(b"web", Partition=b"eu")]
    for path in (PATH, f"{PATH}/migrate?existing-keys=replace"):
        assert (await site.request("PUT", path, archive(state(records)))).status >= 400
    assert b"--merge-namespaces" in (await site.request("PUT", PATH, archive(state(records)))).body
    assert await site.send("GET", "/v1/kv/?keys") == ["a"]
    report = (
        await site.request("PUT", f"{PATH}?report&namespaces=merge", archive(state(records)))
    ).json
    [warning] = report["Warnings"]
    assert "the default namespace of the partition 'eu', the namespace 'blue':" in warning
    assert await site.send("GET", "/v1/kv/?keys") == ["a", "b"]


async def test_a_policy_with_a_mistake_still_denies(site: Site) -> None:
    records = [
        policy(b"all", b'key_prefix "" { policy = "read" }'),
        policy(b"word", b'key "a" { policy = "deny" }\nfuture = "read"'),
        policy(b"syntax", b'key "a" { policy = "deny"'),
        policy(READ_ONLY_ID.encode(), b'identity_prefix "" { policy = "read" }'),  # Consul's own
        token(b"w", b"all", b"word"),
        token(b"s", b"all", b"syntax"),
    ]
    report = await site.restore(archive(state(records)))
    assert skipped(report) == {"policy": ["syntax"]}
    assert ["'word'" in warning for warning in report["Warnings"]] == [True]
    for secret, path, status in (("w", "a", 403), ("w", "b", 404), ("s", "a", 403)):
        assert (await site.request("GET", f"/v1/kv/{path}", secret=secret)).status == status


async def test_large_records_are_restored(site: Site) -> None:
    """The tokens are too large for one log entry."""
    tokens = [token(b"%d-" % number, b"p", description=b"d" * 450_000) for number in range(20)]
    session = 3, SESSION | {b"Name": b"n" * 66_000}
    records = [session, *tokens, policy(b"p", b'key_prefix "" { policy = "read" }')]
    report = await site.restore(archive(state(records)))
    assert (report["ACLs"], report["Skipped"]) == ("restored", [])
    for number in range(20):
        assert (await site.request("GET", "/v1/kv/a", secret=f"{number}-")).status == 404
    assert len((await site.send("GET", f"/v1/session/info/{ID}"))[0]["Name"]) == 66_000
    assert max(len(repr(one)) for one in site.node.replica.commands) < 8 << 20


@pytest.mark.parametrize("level", [LEVEL, LEVEL_FLOOR])
async def test_check_is_restored_only_at_the_level_of_its_fields(start, level, monkeypatch) -> None:
    """The restriction of a check from another host stands in for a field of the next level."""
    shape = feature_levels._SHAPES[CheckDefinition]
    position = CheckDefinition._fields.index("is_remote")
    newer = shape._replace(fields=(*shape.fields, (position, LEVEL, False)))
    monkeypatch.setitem(feature_levels._SHAPES, CheckDefinition, newer)
    source = await start(cluster_hosts=("kv",))
    check = {"HTTP": "http://web.example/", "Interval": "10s"}
    body = json.dumps({"Name": "web", "Address": "192.0.2.7", "Check": check})
    await source.request(
        "PUT", "/v1/agent/service/register", body, headers={"Host": "kv", "Forwarded": "for=x"}
    )
    saved = (await source.request("GET", PATH)).body
    target = await start(replica=ObservedReplica(3, level=level))
    response = await target.request("PUT", PATH, saved)
    restored = target.replica.store.catalog().check("_cluster", "service:web")
    if level == LEVEL:
        assert restored.definition.is_remote
    else:
        assert (b"upgrade finalize" in response.body, restored) == (True, None)
