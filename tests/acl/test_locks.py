"""The list of held locks, filtered by the token's key permissions."""

import json


async def test_held_locks_are_listed_for_readable_keys(ruled):
    made = await ruled.ask("PUT", "/v1/session/create", b'{"NodeChecks": []}')
    session = json.loads(made.body)["ID"]
    for key in ("b", "a/x"):
        response = await ruled.ask("PUT", f"/v1/kv/{key}?acquire={session}")
        assert response.body.strip() == b"true"
    listed = await ruled.ask("GET", "/v1/session/locks")
    held = [{"Session": session, "Key": key} for key in ("a/x", "b")]
    assert (listed.status, json.loads(listed.body)) == (200, held)

    reader = await ruled.token('key_prefix "a/" { policy = "read" }')
    seen = await ruled.ask("GET", "/v1/session/locks", secret=reader["SecretID"])
    assert json.loads(seen.body) == held[:1]
