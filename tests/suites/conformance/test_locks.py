"""Tests of acquiring and releasing locks, and of session invalidation."""

import asyncio

import pytest

from tests.support.http.wire import Kv, Response, Sessions

UNKNOWN_SESSION = "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"


async def acquire(kv: Kv, key: str, session: str, value: str = "v", more: str = "") -> Response:
    return await kv.put(key, value, f"acquire={session}{more}")


async def release(kv: Kv, key: str, session: str, value: str = "v", more: str = "") -> Response:
    return await kv.put(key, value, f"release={session}{more}")


# --- acquire


async def test_acquire_creates_and_locks_a_missing_key(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    response = await acquire(kv, "a", session, "v", "&flags=7")
    assert (response.status, response.body) == (200, b"true")
    assert response.headers["content-type"] == "application/json"
    assert "x-consul-index" not in response.headers
    entry = await kv.entry("a")
    assert list(entry) == [
        "LockIndex",
        "Key",
        "Flags",
        "Value",
        "Session",
        "CreateIndex",
        "ModifyIndex",
    ]
    assert (entry["LockIndex"], entry["Flags"], entry["Session"]) == (1, 7, session)
    assert entry["CreateIndex"] == entry["ModifyIndex"] == int(response.headers["x-kvnode-index"])


async def test_acquire_of_a_free_key_keeps_its_create_index(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    await kv.put("a", "1")
    before = await kv.entry("a")
    await acquire(kv, "a", session)
    entry = await kv.entry("a")
    assert (entry["CreateIndex"], entry["LockIndex"]) == (before["CreateIndex"], 1)
    assert entry["ModifyIndex"] > before["ModifyIndex"]
    await release(kv, "a", session)
    await acquire(kv, "a", session)
    assert (await kv.entry("a"))["LockIndex"] == 2


async def test_acquire_by_the_holder_updates_the_value_only(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    await acquire(kv, "a", session, "1")
    first = await kv.entry("a")
    assert (await acquire(kv, "a", session, "1")).body == b"true"
    assert await kv.entry("a") == first, "an identical acquire changes nothing"
    assert (await acquire(kv, "a", session, "2", "&flags=3")).body == b"true"
    entry = await kv.entry("a")
    assert (entry["LockIndex"], entry["Flags"], entry["Value"]) == (1, 3, "Mg==")
    assert entry["ModifyIndex"] > first["ModifyIndex"]


async def test_acquire_by_another_session_is_false_and_changes_nothing(
    kv: Kv, sessions: Sessions
) -> None:
    holder, other = await sessions.create(), await sessions.create()
    await acquire(kv, "a", holder, "1")
    before = await kv.entry("a")
    response = await acquire(kv, "a", other, "2")
    assert (response.status, response.body) == (200, b"false")
    assert await kv.entry("a") == before


@pytest.mark.parametrize(
    ("session", "text"),
    [
        ("", "missing session"),
        ("short", "failed session lookup: index error: UUID must be 36 characters"),
        (UNKNOWN_SESSION, f'invalid session "{UNKNOWN_SESSION}"'),
        (
            "z" + UNKNOWN_SESSION[1:],
            "failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: "
            "U+007A 'z'",
        ),
        (
            "-" + UNKNOWN_SESSION[1:],
            'failed session lookup: index error: UUID should have maximum of 4 "-"; got 5',
        ),
        (
            UNKNOWN_SESSION.replace("-", "0", 1),
            "failed session lookup: index error: Input (without hyphens) must be even length",
        ),
    ],
)
async def test_acquire_with_an_invalid_session_fails(kv: Kv, session: str, text: str) -> None:
    """Patroni tests ``startswith("invalid session")``."""
    response = await acquire(kv, "a", session)
    assert (response.status, response.text) == (500, text)
    assert (await kv.get("a")).status == 404


async def test_acquire_with_a_destroyed_session_fails(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    await sessions.destroy(session)
    response = await acquire(kv, "a", session)
    assert (response.status, response.text) == (500, f'invalid session "{session}"')


async def test_session_id_is_case_insensitive(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    assert (await acquire(kv, "a", session.upper())).body == b"true"
    assert (await kv.entry("a"))["Session"] == session
    assert (await release(kv, "a", session.upper())).body == b"true"


# --- release


async def test_release_clears_the_session_and_replaces_the_value(
    kv: Kv, sessions: Sessions
) -> None:
    """An empty body empties the value."""
    session = await sessions.create()
    await acquire(kv, "a", session, "1", "&flags=7")
    before = await kv.entry("a")
    assert (await release(kv, "a", session, "")).body == b"true"
    entry = await kv.entry("a")
    assert "Session" not in entry
    assert (entry["Value"], entry["Flags"], entry["LockIndex"]) == (None, 0, 1)
    assert entry["CreateIndex"] == before["CreateIndex"]
    assert entry["ModifyIndex"] > before["ModifyIndex"]


async def test_release_by_a_session_that_is_not_the_holder_is_false(
    kv: Kv, sessions: Sessions
) -> None:
    holder, other = await sessions.create(), await sessions.create()
    await acquire(kv, "a", holder, "1")
    await kv.put("free", "1")
    before = await kv.entry("a")
    for key in ("a", "free", "missing"):
        for session in (other, UNKNOWN_SESSION, "any%20text"):
            response = await release(kv, key, session, "2")
            assert (response.status, response.body) == (200, b"false"), (key, session)
    assert await kv.entry("a") == before
    assert (await kv.get("missing")).status == 404
    assert (await release(kv, "a", "")).text == "missing session"


async def test_pretty_adds_a_newline_to_lock_results(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create()
    assert (await acquire(kv, "a", session, "1", "&pretty")).body == b"true\n"
    assert (await release(kv, "a", UNKNOWN_SESSION, "1", "&pretty")).body == b"false\n"
    assert (await release(kv, "a", "x", "1", "&pretty")).body == b"false\n"


# --- locks are advisory


async def test_a_plain_put_works_on_a_locked_key_and_resets_the_lock_index(
    kv: Kv, sessions: Sessions
) -> None:
    """This is surprising, but it is what Consul does."""
    session = await sessions.create()
    await acquire(kv, "a", session, "1")
    before = await kv.entry("a")
    assert (await kv.put("a", "1")).body == b"true"
    entry = await kv.entry("a")
    assert (entry["LockIndex"], entry["Session"]) == (0, session)
    assert entry["ModifyIndex"] > before["ModifyIndex"]
    assert (await kv.put("a", "1", f"cas={entry['ModifyIndex']}")).body == b"true"
    assert await kv.entry("a") == entry, "now it is identical"


@pytest.mark.parametrize("query", ["", "recurse"])
async def test_a_delete_removes_the_lock_without_lock_delay(
    kv: Kv, sessions: Sessions, query: str
) -> None:
    holder, other = await sessions.create(), await sessions.create()
    await acquire(kv, "a", holder)
    assert (await kv.delete("a", query)).body == b"true"
    assert (await acquire(kv, "a", other)).body == b"true"
    assert (await kv.entry("a"))["LockIndex"] == 1


# --- session invalidation


async def test_destroy_releases_every_key_in_one_entry(kv: Kv, sessions: Sessions) -> None:
    """The values are preserved."""
    session, other = await sessions.create(), await sessions.create()
    for key in ("a", "b"):
        await acquire(kv, key, session, key)
    await acquire(kv, "c", other, "c")
    await sessions.destroy(session)
    a, b, c = [await kv.entry(key) for key in ("a", "b", "c")]
    assert "Session" not in a
    assert "Session" not in b
    assert c["Session"] == other
    assert (a["Value"], a["LockIndex"]) == ("YQ==", 1)
    assert a["ModifyIndex"] == b["ModifyIndex"] > c["ModifyIndex"]


async def test_destroy_deletes_keys_with_behavior_delete(kv: Kv, sessions: Sessions) -> None:
    session = await sessions.create(Behavior="delete")
    await acquire(kv, "a", session)
    await kv.put("b", "1")
    await sessions.destroy(session)
    missing = await kv.get("a")
    assert missing.status == 404
    assert (await kv.get("b")).status == 200
    assert (await kv.get("", "recurse")).index >= missing.index - 1


@pytest.mark.parametrize("behavior", ["release", "delete"])
@pytest.mark.usefixtures("virtual_only")
async def test_destroy_starts_the_lock_delay(kv: Kv, sessions: Sessions, behavior: str) -> None:
    """The lock-delay also applies if the key was deleted."""
    other = await sessions.create()
    holder = await sessions.create(LockDelay="2s", Behavior=behavior)
    await acquire(kv, "a", holder, "1")
    await sessions.destroy(holder)
    await asyncio.sleep(1.9)
    assert (await acquire(kv, "a", other, "2")).body == b"false"
    await asyncio.sleep(0.3)
    assert (await acquire(kv, "a", other, "2")).body == b"true"
    assert (await kv.entry("a"))["Session"] == other


async def test_no_lock_delay_after_release_or_with_a_zero_delay(kv: Kv, sessions: Sessions) -> None:
    holder, other = await sessions.create(LockDelay="15s"), await sessions.create()
    await acquire(kv, "a", holder)
    await release(kv, "a", holder)
    await sessions.destroy(holder)
    assert (await acquire(kv, "a", other)).body == b"true"
    brief = await sessions.create(LockDelay=0)
    await acquire(kv, "b", brief)
    await sessions.destroy(brief)
    assert (await acquire(kv, "b", other)).body == b"true"


async def test_a_key_in_lock_delay_can_be_written(kv: Kv, sessions: Sessions) -> None:
    holder = await sessions.create()
    await acquire(kv, "a", holder)
    await sessions.destroy(holder)
    assert (await kv.put("a", "2")).body == b"true"
    assert (await kv.delete("a")).body == b"true"


# --- waiting for a lock, as clients do


async def test_release_wakes_a_blocking_query(kv: Kv, sessions: Sessions) -> None:
    """``consul lock`` waits on the key."""
    session = await sessions.create()
    await acquire(kv, "a", session)
    index = (await kv.get("a")).index
    await sessions.destroy(session)
    response = await kv.get("a", f"index={index}&wait=10s")
    assert response.index > index
    assert "Session" not in response.json[0]


# --- the plain route, /kv


async def test_the_plain_route_locks_and_releases(kv: Kv, sessions: Sessions) -> None:
    """The plain route reports the outcome in the status code."""
    holder, other = await sessions.create(), await sessions.create()
    path = f"/kv/{kv.prefix}a"
    locked = await kv.wire("PUT", f"{path}?acquire={holder}", "v")
    assert (locked.status, locked.body) == (200, b"locked\n")
    rejected = await kv.wire("POST", f"{path}?acquire={other}", "w")
    assert rejected.status == 409
    assert rejected.text.startswith("not locked: ")
    for session in (other, "x"):
        rejected = await kv.wire("PUT", f"{path}?release={session}", "w")
        assert (rejected.status, rejected.text.split(":")[0]) == (409, "not released")
    released = await kv.wire("PUT", f"{path}?release={holder}", "w")
    assert (released.status, released.body) == (200, b"released\n")
    for session in ("", "x", UNKNOWN_SESSION):
        response = await kv.wire("PUT", f"{path}?acquire={session}", "v")
        assert response.status == 400, session
