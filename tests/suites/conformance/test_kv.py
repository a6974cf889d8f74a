"""Tests of Consul's KV API."""

import base64

import pytest

from tests.support.http.wire import Kv, Wire
from tests.support.replicas import ObservedReplica

SESSION = "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"


async def test_entry_fields_are_in_consuls_order(kv: Kv) -> None:
    """``Session`` is absent if the key is not locked."""
    await kv.put("a", "hello")
    assert list(await kv.entry("a")) == [
        "LockIndex",
        "Key",
        "Flags",
        "Value",
        "CreateIndex",
        "ModifyIndex",
    ]


async def test_an_empty_value_is_null(kv: Kv) -> None:
    await kv.put("a", b"")
    assert (await kv.entry("a"))["Value"] is None
    raw = await kv.get("a", "raw")
    assert (raw.status, raw.body, raw.headers["content-type"]) == (200, b"", "text/plain")


@pytest.mark.parametrize("value", [b"\x00", bytes(range(256)), b"x" * 70_000, "ç".encode()])
async def test_binary_values_round_trip(kv: Kv, value: bytes) -> None:
    assert (await kv.put("a", value)).body == b"true"
    assert base64.b64decode((await kv.entry("a"))["Value"]) == value
    assert (await kv.get("a", "raw")).body == value
    assert (await kv.wire("GET", f"/kv/{kv.prefix}a")).body == value


async def test_raw_value_cannot_execute_in_a_browser(kv: Kv) -> None:
    await kv.put("a", "<script>")
    response = await kv.get("a", "raw")
    assert response.headers["content-type"] == "text/plain"
    assert response.headers["x-content-type-options"] == "nosniff"
    assert response.headers["content-security-policy"] == "sandbox"


async def test_recurse_lists_in_byte_order_and_wins_over_raw(kv: Kv) -> None:
    for key in ("b", "a/x", "a", "B", "ç"):
        await kv.put(key, key)
    response = await kv.get("", "recurse&raw")
    names = [entry["Key"][len(kv.prefix) :] for entry in response.json]
    assert names == ["B", "a", "a/x", "b", "ç"]
    assert (await kv.get("none", "recurse")).status == 404


async def test_keys_wins_over_recurse_and_raw(kv: Kv) -> None:
    await kv.put("a", "1")
    assert (await kv.get("", "raw&recurse&keys")).json == [f"{kv.prefix}a"]


@pytest.mark.parametrize(
    ("query", "prefix", "expected"),
    [
        ("keys&separator=/", "", ["app/", "top"]),
        ("keys&separator=/", "app", ["app/"]),
        ("keys&separator=/", "app/", ["app/db", "app/web/"]),
        ("keys&separator=%2F", "app/", ["app/db", "app/web/"]),
        ("keys&seperator=/", "", ["app/", "top"]),
        ("keys&seperator=x&separator=/", "", ["app/", "top"]),
        ("keys&separator=pp", "", ["app", "top"]),
        ("keys&separator=", "", ["app/db", "app/web/a", "app/web/b", "top"]),
        ("keys", "app/", ["app/db", "app/web/a", "app/web/b"]),
        ("keys&separator=zz", "app/w", ["app/web/a", "app/web/b"]),
    ],
)
async def test_separator_truncates_key_names(
    kv: Kv, query: str, prefix: str, expected: list[str]
) -> None:
    for key in ("app/db", "app/web/a", "app/web/b", "top"):
        await kv.put(key, "1")
    names = [key[len(kv.prefix) :] for key in (await kv.get(prefix, query)).json]
    assert names == expected


async def test_empty_prefix_result_is_404_with_the_table_index(kv: Kv) -> None:
    written = await kv.put("other", "1")
    for query in ("keys", "recurse"):
        response = await kv.get("none/", query)
        assert (response.status, response.body) == (404, b"")
        assert response.index >= int(written.headers["x-kvnode-index"])


async def test_the_empty_prefix_of_an_empty_store(wire: Wire, replica: ObservedReplica) -> None:
    """``keys`` returns 200 with ``[]`` and ``recurse`` returns 404. The index is never 0."""
    assert replica.store.count() == 0
    keys = await wire("GET", "/v1/kv/?keys")
    assert (keys.status, keys.text, keys.index) == (200, "[]", 1)
    recurse = await wire("GET", "/v1/kv/?recurse")
    assert (recurse.status, recurse.body, recurse.index) == (404, b"", 1)
    missing = await wire("GET", "/v1/kv/a")
    assert (missing.status, missing.index) == (404, 1)


async def test_case_slashes_and_neighbours_are_different_keys(kv: Kv) -> None:
    for key in ("a", "a/", "a/b", "A"):
        await kv.put(key, key)
    for key in ("a", "a/", "a/b", "A"):
        assert (await kv.get(key, "raw")).text == key


# --- indexes --------------------------------------------------------------


async def test_first_write_sets_both_indexes(kv: Kv) -> None:
    written = int((await kv.put("a", "1")).headers["x-kvnode-index"])
    entry = await kv.entry("a")
    assert (entry["CreateIndex"], entry["ModifyIndex"], entry["LockIndex"]) == (written, written, 0)


@pytest.mark.parametrize(("value", "query"), [("2", ""), ("1", "flags=9")])
async def test_changed_value_or_flags_advance_modify_index(kv: Kv, value: str, query: str) -> None:
    await kv.put("a", "1")
    before = await kv.entry("a")
    await kv.put("a", value, query)
    after = await kv.entry("a")
    assert after["CreateIndex"] == before["CreateIndex"]
    assert after["ModifyIndex"] > before["ModifyIndex"]


@pytest.mark.parametrize("query", ["flags=4", "flags=4&cas={index}"])
async def test_an_identical_write_keeps_modify_index(kv: Kv, query: str) -> None:
    await kv.put("a", "1", "flags=4")
    before = await kv.entry("a")
    response = await kv.put("a", "1", query.format(index=before["ModifyIndex"]))
    assert response.body == b"true"
    assert response.headers["x-kvnode-index"] == str(before["ModifyIndex"])
    assert await kv.entry("a") == before


async def test_recreated_key_gets_a_new_create_index(kv: Kv) -> None:
    await kv.put("a", "1")
    before = await kv.entry("a")
    await kv.delete("a")
    await kv.put("a", "1")
    after = await kv.entry("a")
    assert after["CreateIndex"] == after["ModifyIndex"] > before["ModifyIndex"]


async def test_read_index_is_the_highest_modify_index_in_its_scope(kv: Kv) -> None:
    await kv.put("p/a", "1")
    await kv.put("p/b", "1")
    await kv.put("q", "1")
    a, b, q = [(await kv.entry(key))["ModifyIndex"] for key in ("p/a", "p/b", "q")]
    assert (await kv.get("p/a")).index == a
    for query in ("keys", "recurse"):
        assert (await kv.get("p/", query)).index == b
        assert (await kv.get("", query)).index == q
    await kv.put("p/a", "2")
    assert (await kv.get("p/", "keys")).index > q, "a value change also advances the index of ?keys"


async def test_index_never_decreases_after_deletes(kv: Kv) -> None:
    """Tombstones preserve the index."""
    for key in ("p/a", "p/b", "p/c"):
        await kv.put(key, "1")
    before = (await kv.get("p/", "recurse")).index
    deleted = int((await kv.delete("p/a")).headers["x-kvnode-index"])
    assert (await kv.get("p/", "recurse")).index == deleted > before
    assert (await kv.get("p/a")).index >= deleted
    tree = int((await kv.delete("p/", "recurse")).headers["x-kvnode-index"])
    response = await kv.get("p/", "recurse")
    assert (response.status, response.index) == (404, tree)


async def test_deleting_a_missing_key_changes_nothing(kv: Kv) -> None:
    await kv.put("a", "1")
    before = (await kv.get("", "recurse")).index
    assert (await kv.delete("zz")).body == b"true"
    assert (await kv.get("", "recurse")).index == before


# --- PUT ------------------------------------------------------------------------


@pytest.mark.parametrize("flags", [0, 1, 3304740253564472344, 16210313421097356768, 2**64 - 1])
async def test_flags_use_the_whole_range(kv: Kv, flags: int) -> None:
    await kv.put("a", "1", f"flags={flags}")
    assert f'"Flags":{flags},' in (await kv.get("a")).text


async def test_a_put_without_flags_clears_them(kv: Kv) -> None:
    await kv.put("a", "1", "flags=7")
    await kv.put("a", "1")
    assert (await kv.entry("a"))["Flags"] == 0


async def test_put_with_cas_requires_a_matching_index(kv: Kv) -> None:
    assert (await kv.put("a", "1", "cas=7")).body == b"false", "missing, so no index matches"
    assert (await kv.put("a", "1", "cas=0")).body == b"true"
    assert (await kv.put("a", "2", "cas=0")).body == b"false", "it exists"
    index = (await kv.entry("a"))["ModifyIndex"]
    assert (await kv.put("a", "2", f"cas={index - 1}")).body == b"false"
    assert (await kv.put("a", "2", f"cas={index + 1}")).body == b"false"
    rejected = await kv.put("a", "2", f"cas={index + 1}")
    assert (rejected.status, rejected.headers["content-type"]) == (200, "application/json")
    assert (await kv.put("a", "2", f"cas={index}&flags=3")).body == b"true"
    entry = await kv.entry("a")
    assert (entry["Value"], entry["Flags"]) == ("Mg==", 3)


@pytest.mark.parametrize("name", ["cas", "flags"])
@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("abc", "invalid syntax"),
        ("", "invalid syntax"),
        ("-1", "invalid syntax"),
        ("%2B1", "invalid syntax"),
        ("1.0", "invalid syntax"),
        ("1_0", "invalid syntax"),
        ("0x10", "invalid syntax"),
        ("%D9%A1", "invalid syntax"),
        ("18446744073709551616", "value out of range"),
        ("9" * 5000, "value out of range"),
    ],
)
async def test_unparsable_cas_and_flags_are_500_with_gos_message(
    kv: Kv, name: str, value: str, reason: str
) -> None:
    """The status is intentionally 500, as in Consul."""
    response = await kv.put("a", "1", f"{name}={value}")
    assert response.status == 500
    assert response.text.startswith("strconv.ParseUint: parsing ")
    assert response.text.endswith(f": {reason}")
    assert (await kv.get("a")).status == 404
    if value == "abc":
        assert response.text == 'strconv.ParseUint: parsing "abc": invalid syntax'


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        ("cas=0&acquire=x", "acquire=x&cas=0"),
        ("release=y&acquire=x", "acquire=x&release=y"),
        ("release&cas", "cas=&release="),
        ("flags=1&cas=0&release=a%20b", "cas=0&flags=1&release=a+b"),
        ("cas=abc&acquire=", "acquire=&cas=abc"),
        ("cas=1&cas=2&acquire=%2F", "acquire=%2F&cas=1&cas=2"),
    ],
)
async def test_conflicting_flags_show_the_query_sorted(kv: Kv, query: str, shown: str) -> None:
    """As in Consul, the message ends with a newline."""
    response = await kv.put("a", "1", query)
    assert (response.status, response.text) == (400, f"Conflicting flags: {shown}\n")


@pytest.mark.parametrize(
    ("session", "text"),
    [
        ("", "missing session"),
        ("short", "failed session lookup: index error: UUID must be 36 characters"),
        (SESSION, f'invalid session "{SESSION}"'),
    ],
)
async def test_acquire_with_an_invalid_session_fails(kv: Kv, session: str, text: str) -> None:
    """Patroni tests ``startswith("invalid session")``."""
    response = await kv.put("a", "1", f"acquire={session}")
    assert (response.status, response.text) == (500, text)
    assert (await kv.get("a")).status == 404


async def test_release_of_an_unlocked_key_returns_false(kv: Kv) -> None:
    """Any string is accepted as the session ID, and nothing changes."""
    await kv.put("a", "1")
    for session in (SESSION, "any text"):
        response = await kv.put("a", "2", f"release={session.replace(' ', '%20')}")
        assert (response.status, response.body) == (200, b"false")
    assert (await kv.put("a", "2", "release=")).text == "missing session"
    assert (await kv.entry("a"))["Value"] == "MQ=="


@pytest.mark.parametrize("query", ["", "cas=0", "flags=1", "acquire=x", "cas=1&release=2"])
async def test_put_without_a_key_is_400(wire: Wire, query: str) -> None:
    response = await wire("PUT", f"/v1/kv/?{query}", b"x")
    assert (response.status, response.text) == (400, "Missing key name")


# --- DELETE ---------------------------------------------------------------------


async def test_delete_with_cas_requires_a_matching_index(kv: Kv) -> None:
    assert (await kv.delete("a")).body == b"true", "also when missing"
    assert (await kv.delete("a", "cas=7")).body == b"true", "also when missing"
    await kv.put("a", "1")
    index = (await kv.entry("a"))["ModifyIndex"]
    assert (await kv.delete("a", "cas=0")).body == b"false"
    assert (await kv.delete("a", f"cas={index + 1}")).body == b"false"
    assert (await kv.get("a")).status == 200
    assert (await kv.delete("a", f"cas={index}")).body == b"true"
    assert (await kv.get("a")).status == 404


async def test_delete_recurse_deletes_the_prefix(kv: Kv) -> None:
    for key in ("a", "a/b", "ab", "b"):
        await kv.put(key, "1")
    assert (await kv.delete("a", "recurse")).body == b"true"
    assert (await kv.get("", "keys")).json == [f"{kv.prefix}b"]


async def test_invalid_deletes_are_rejected(kv: Kv) -> None:
    response = await kv.delete("a", "recurse&cas=0")
    assert (response.status, response.text) == (400, "Conflicting flags: cas=0&recurse=\n")
    response = await kv.wire("DELETE", "/v1/kv/")
    assert (response.status, response.text) == (400, "Missing key name")
    response = await kv.delete("a", "cas=x")
    assert response.status == 500
    assert response.text == 'strconv.ParseUint: parsing "x": invalid syntax'


async def test_delete_recurse_without_a_key_deletes_everything(
    wire: Wire, replica: ObservedReplica
) -> None:
    await wire("PUT", "/v1/kv/a", b"1")
    assert (await wire("DELETE", "/v1/kv/?recurse")).body == b"true"
    assert replica.store.count() == 0
