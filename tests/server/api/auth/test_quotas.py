"""Quotas and the usage of keys, through the HTTP API of a node with ACLs."""

import json

import pytest

from tests.support.acl.client import secret_for, start_with_acls


async def test_quota_rejects_growth_but_never_a_delete(start) -> None:
    send = (await start_with_acls(start)).request
    for key in ("a/1", "a/2", "a/3", "b"):
        await send("PUT", f"/v1/kv/{key}", b"12")
    assert (await send("PUT", "/quotas/a/?keys=2&bytes=16")).json is True
    txn = json.dumps([{"KV": {"Verb": "set", "Key": key}} for key in ("c", "a/4")]).encode()
    for path, body, limit in [
        ("/v1/kv/a/4", b"", b"2 keys"),
        ("/kv/a/1", b"1234", b"16 bytes"),
        ("/v1/kv/a/4?move=b", b"", b"2 keys"),
        ("/v1/txn", txn, b"2 keys"),
    ]:
        response = await send("PUT", path, body)
        assert response.status == 413
        assert b'quota of %b on the prefix "a/"' % limit in response.body
    assert (await send("PUT", "/v1/kv/a/1", b"123")).status == 200
    assert (await send("PUT", "/v1/kv/a/4?move=a/3")).status == 200
    assert (await send("DELETE", "/v1/kv/a/2")).status == 200
    assert (await send("GET", "/v1/kv/?keys")).json == ["a/1", "a/4", "b"]
    assert (await send("GET", "/quotas")).json == [
        {"Prefix": "a/", "Keys": 2, "Bytes": 11, "MaxKeys": 2, "MaxBytes": 16}
    ]
    await send("DELETE", "/quotas/a/")
    assert (await send("PUT", "/v1/txn", txn)).status == 200
    for query in ("", "?keys=", "?keys=-1", f"?bytes={2**63}"):
        assert (await send("PUT", f"/quotas/a/{query}")).status == 400


async def test_usage_counts_only_readable_keys(start) -> None:
    client = await start_with_acls(start)
    for key in ("a/x/1", "a/x/2", "a/y", "a/z/1", "a/x/hidden", "b"):
        await client.request("PUT", f"/v1/kv/{key}", b"12345")
    secret = await secret_for(
        client, 'key_prefix "" { policy = "write" } key "a/x/hidden" { policy = "deny" }'
    )
    assert (await client.request("GET", "/usage/keys/a/?limit=2")).json["Keys"] == 5
    assert (await client.request("GET", "/usage/keys/a/?limit=2", b"", secret)).json == {
        "Prefix": "a/",
        "Keys": 4,
        "Bytes": 38,
        "Children": [
            {"Prefix": "a/x/", "Keys": 2, "Bytes": 20},
            {"Prefix": "a/z/", "Keys": 1, "Bytes": 10},
        ],
        "Truncated": True,
        "KeyBytesMax": 4096,
        "ValueBytesMax": 524288,
    }
    for method, path in (("GET", ""), ("PUT", "/a/?keys=1"), ("DELETE", "/a/")):
        assert (await client.request(method, f"/quotas{path}", b"", secret)).status == 403


@pytest.mark.real_time
async def test_restore_replaces_the_quotas_and_counts_their_usage(start) -> None:
    send = (await start_with_acls(start)).request
    await send("PUT", "/quotas/?keys=2")
    await send("PUT", "/v1/kv/a", b"1")
    await send("PUT", "/v1/kv/b?ttl=1h", b"22")
    archive = (await send("GET", "/v1/snapshot")).body
    await send("DELETE", "/quotas/")
    await send("PUT", "/quotas/other?bytes=1")
    assert (await send("PUT", "/v1/snapshot", archive)).status == 200
    assert (await send("GET", "/quotas")).json == [
        {"Prefix": "", "Keys": 2, "Bytes": 5, "MaxKeys": 2, "MaxBytes": None}
    ]
    assert (await send("PUT", "/v1/kv/c")).status == 413
