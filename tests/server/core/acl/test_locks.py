"""The list of held locks, filtered by the token's key permissions."""

import json


async def test_held_locks_are_listed_for_readable_keys(acl_client):
    created = await acl_client.request("PUT", "/v1/session/create", b'{"NodeChecks": []}')
    session = json.loads(created.body)["ID"]
    for key in ("b", "a/x"):
        response = await acl_client.request("PUT", f"/v1/kv/{key}?acquire={session}")
        assert response.body.strip() == b"true"
    listed = await acl_client.request("GET", "/v1/session/locks")
    held = [{"Session": session, "Key": key} for key in ("a/x", "b")]
    assert (listed.status, json.loads(listed.body)) == (200, held)

    reader = await acl_client.token('key_prefix "a/" { policy = "read" }')
    seen = await acl_client.request("GET", "/v1/session/locks", secret=reader["SecretID"])
    assert json.loads(seen.body) == held[:1]
