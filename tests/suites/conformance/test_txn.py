"""Tests of ``/v1/txn``."""

import base64
import json
from typing import Any

import pytest

from kvnode.errors import LeadershipLost, NoLeader
from tests.support.http.wire import Kv, Response, Sessions, Wire, read_response
from tests.support.replicas import ObservedReplica

UNKNOWN_SESSION = "6f1c2c1e-8a2b-4c37-9d55-0f9a6f0f8f11"
TAIL = '"Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}'
HEX = "failed session lookup: index error: Invalid UUID: encoding/hex: invalid byte: U+007A 'z'"


class Txn:
    """Runs transactions on keys under the test's own prefix."""

    def __init__(self, kv: Kv) -> None:
        self.kv = kv
        self.prefix = kv.prefix

    def op(self, verb: str, key: str | None = None, value: str | None = None, **more: Any) -> Any:
        members: dict[str, Any] = {"Verb": verb, **more}
        if key is not None:
            members["Key"] = self.prefix + key
        if value is not None:
            members["Value"] = base64.b64encode(value.encode()).decode()
        return {"KV": members}

    async def __call__(self, *ops: Any, query: str = "") -> Response:
        return await self.kv.wire("PUT", f"/v1/txn{query}", json.dumps(ops))

    async def ok(self, *ops: Any) -> list[dict[str, Any]]:
        response = await self(*ops)
        assert response.status == 200, response
        assert response.json["Errors"] is None
        return [result["KV"] for result in response.json["Results"]]

    async def failed(self, *ops: Any) -> list[tuple[int, str]]:
        response = await self(*ops)
        assert response.status == 409, response
        assert response.headers["content-type"] == "application/json"
        assert response.json["Results"] is None
        return [(e["OpIndex"], e["What"].replace(self.prefix, "")) for e in response.json["Errors"]]

    def names(self, results: list[dict[str, Any]]) -> list[tuple[str, Any]]:
        return [(r["Key"].removeprefix(self.prefix), r["Value"]) for r in results]


@pytest.fixture
def txn(kv: Kv) -> Txn:
    return Txn(kv)


# --- successful transactions


async def test_write_transaction_has_consuls_exact_response(txn: Txn) -> None:
    """A write has none of the query headers."""
    response = await txn(txn.op("set", "a", "1", Flags=7))
    index = int(response.headers["x-kvnode-index"])
    assert (response.status, response.headers["content-type"]) == (200, "application/json")
    assert response.text == (
        f'{{"Results":[{{"KV":{{"LockIndex":0,"Key":"{txn.prefix}a","Flags":7,"Value":null,'
        f'"CreateIndex":{index},"ModifyIndex":{index}}}}}],"Errors":null}}'
    )
    assert "x-consul-knownleader" not in response.headers
    assert (await txn.kv.entry("a"))["Value"] == "MQ=="


async def test_operations_see_each_other_and_share_an_index(txn: Txn) -> None:
    results = await txn.ok(
        txn.op("set", "a", "1"),
        txn.op("get", "a"),
        txn.op("cas", "b", "2", Index=0),
        txn.op("get-tree", ""),
        txn.op("delete", "a"),
        txn.op("check-not-exists", "a"),
        txn.op("get-or-empty", "a"),
    )
    assert txn.names(results) == [
        ("a", None),
        ("a", "MQ=="),
        ("b", None),
        ("a", "MQ=="),
        ("b", "Mg=="),
        ("a", None),
    ]
    assert len({r["ModifyIndex"] for r in results[:-1]}) == 1
    assert (results[-1]["CreateIndex"], results[-1]["ModifyIndex"]) == (0, 0)
    assert (await txn.kv.get("a")).status == 404


async def test_lock_and_unlock_verbs_change_the_holder(txn: Txn, sessions: Sessions) -> None:
    session = await sessions.create()
    locked, checked = await txn.ok(
        txn.op("lock", "a", "1", Session=session.upper(), Flags=3),
        txn.op("check-session", "a", Session=session),
    )
    assert (locked["Session"], locked["LockIndex"], locked["Flags"]) == (session, 1, 3)
    assert checked == locked
    assert (await txn.kv.entry("a"))["Session"] == session
    (released,) = await txn.ok(txn.op("unlock", "a", "2", Session=session))
    assert "Session" not in released
    entry = await txn.kv.entry("a")
    assert (entry["Value"], entry["LockIndex"]) == ("Mg==", 1)


async def test_deletions_return_nothing(txn: Txn) -> None:
    for key in ("a", "b/x", "b/y", "c"):
        await txn.kv.put(key, key)
    index = (await txn.kv.entry("c"))["ModifyIndex"]
    response = await txn(
        txn.op("delete", "a"),
        txn.op("delete", "missing"),
        txn.op("delete-tree", "b/"),
        txn.op("delete-cas", "c", Index=index),
        txn.op("delete-cas", "missing", Index=5),
    )
    assert response.text == '{"Results":[],"Errors":null}'
    assert (await txn.kv.get("", "recurse")).status == 404


async def test_checks_return_entries_without_values(txn: Txn) -> None:
    await txn.kv.put("a", "1")
    index = (await txn.kv.entry("a"))["ModifyIndex"]
    results = await txn.ok(
        txn.op("check-index", "a", Index=index), txn.op("check-session", "a", Session="")
    )
    assert txn.names(results) == [("a", None), ("a", None)]


async def test_an_identical_set_keeps_its_index(txn: Txn) -> None:
    (first,) = await txn.ok(txn.op("set", "a", "1"))
    (second,) = await txn.ok(txn.op("set", "a", "1"))
    assert second == first


# --- failures


@pytest.mark.parametrize(
    ("verb", "key", "members", "what"),
    [
        ("cas", "a", {"Index": 1}, 'failed to set key "a", index is stale'),
        ("cas", "none", {"Index": 1}, 'failed to set key "none", index is stale'),
        ("lock", "a", {}, "missing session"),
        ("lock", "a", {"Session": UNKNOWN_SESSION}, f'invalid session "{UNKNOWN_SESSION}"'),
        (
            "lock",
            "a",
            {"Session": "x"},
            "failed session lookup: index error: UUID must be 36 characters",
        ),
        ("lock", "a", {"Session": "z" + UNKNOWN_SESSION[1:]}, HEX),
        ("unlock", "a", {}, "missing session"),
        (
            "unlock",
            "a",
            {"Session": UNKNOWN_SESSION},
            'failed to unlock key "a", lock isn\'t held, or is held by another session',
        ),
        (
            "unlock",
            "none",
            {"Session": "x"},
            'failed to unlock key "none", lock isn\'t held, or is held by another session',
        ),
        ("get", "none", {}, 'key "none" doesn\'t exist'),
        ("check-index", "none", {}, 'failed to check index, key "none" doesn\'t exist'),
        ("check-session", "none", {}, 'failed to check session, key "none" doesn\'t exist'),
        (
            "check-session",
            "a",
            {"Session": "x"},
            'failed session check for key "a", current session "" != "x"',
        ),
        ("check-not-exists", "a", {}, 'key "a" exists'),
        ("delete-cas", "a", {"Index": 1}, 'failed to delete key "a", index is stale'),
        ("nope", "a", {}, 'unknown KV verb "nope"'),
        ("SET", "a", {}, 'unknown KV verb "SET"'),
        ("", "a", {}, 'unknown KV verb ""'),
        ("get", 'q"z', {}, 'key "q\\"z" doesn\'t exist'),
    ],
    ids=lambda value: str(value)[:40],
)
@pytest.mark.parametrize("writes", [True, False])
async def test_each_failure_has_consuls_message(
    txn: Txn, verb: str, key: str, members: dict[str, Any], what: str, writes: bool
) -> None:
    """The other operations are rolled back."""
    await txn.kv.put("a", "1")
    index = (await txn.kv.entry("a"))["ModifyIndex"]
    other = txn.op("set", "b", "2") if writes else txn.op("get", "a")
    # The key in the message includes the test's prefix.
    assert await txn.failed(other, txn.op(verb, key, **members), other) == [(1, what)]
    assert (await txn.kv.get("b")).status == 404
    assert (await txn.kv.entry("a"))["ModifyIndex"] == index


async def test_index_mismatch_is_reported(txn: Txn) -> None:
    await txn.kv.put("a", "1")
    index = (await txn.kv.entry("a"))["ModifyIndex"]
    (failure,) = await txn.failed(txn.op("check-index", "a", Index=1))
    assert failure == (
        0,
        f'failed index check for key "a", current modify index {index} != 1',
    )


async def test_held_or_delayed_lock_fails(txn: Txn, sessions: Sessions) -> None:
    holder, other = await sessions.create(), await sessions.create()
    await txn.ok(txn.op("lock", "a", "1", Session=holder))
    lock = txn.op("lock", "a", "2", Session=other)
    assert await txn.failed(txn.op("get", "none"), lock) == [
        (0, 'key "none" doesn\'t exist'),
        (1, 'failed to lock key "a", lock is already held'),
    ]
    (failure,) = await txn.failed(txn.op("check-session", "a", Session=other))
    assert (
        failure[1] == f'failed session check for key "a", current session "{holder}" != "{other}"'
    )
    await sessions.destroy(holder)
    delayed = (1, 'failed to lock key "a" due to lock delay')
    assert await txn.failed(txn.op("get", "none"), lock) == [delayed], (
        "the lock-delay is checked first"
    )


async def test_all_failures_are_reported(txn: Txn) -> None:
    await txn.kv.put("a", "1")
    assert await txn.failed(
        txn.op("get", "none"),
        txn.op("set", "b", "1"),
        txn.op("check-not-exists", "a"),
        txn.op("nope", "a"),
        txn.op("get", "b"),
    ) == [
        (0, 'key "none" doesn\'t exist'),
        (2, 'key "a" exists'),
        (3, 'unknown KV verb "nope"'),
    ]
    assert (await txn.kv.get("b")).status == 404


async def test_empty_keys_are_reported_without_other_failures(txn: Txn) -> None:
    """Empty keys are checked before anything else."""
    failures = await txn.failed(
        txn.op("get", "none"), txn.op("set"), {"KV": {}}, txn.op("get-tree"), txn.op("nope")
    )
    assert failures == [(at, "Must provide key") for at in (1, 2, 3, 4)]


async def test_the_whole_tree_may_be_deleted(wire: Wire, replica: ObservedReplica) -> None:
    """``delete-tree`` is the only verb that needs no key."""
    await wire("PUT", "/v1/kv/a", "1")
    response = await wire("PUT", "/v1/txn", '[{"KV":{"Verb":"delete-tree","Key":""}}]')
    assert (response.status, replica.store.count()) == (200, 0)


async def test_catalog_operations_combine_with_key_operations(txn: Txn) -> None:
    """``test_catalog_against_consul`` covers more cases."""
    node, name = {"Node": "txn-1", "Address": "10.0.0.1"}, {"Node": "txn-1"}
    service, check = {"Service": "web", "Port": 80}, {"CheckID": "c", "ServiceID": "web"}
    response = await txn(
        {"Node": {"Verb": "set", "Node": node}},
        {"Service": {"Verb": "set", "Node": "txn-1", "Service": service}},
        txn.op("set", "a", "1"),
        {"Check": {"Verb": "set", "Check": name | check}},
    )
    assert [list(result) for result in response.json["Results"]] == [
        ["Node"], ["Service"], ["KV"], ["Check"],
    ]  # fmt: skip
    assert response.json["Results"][3]["Check"]["ServiceName"] == "web"
    response = await txn({"Service": {"Verb": "get", "Node": "txn-1", "Service": {"ID": "web"}}})
    assert response.json["Results"][0]["Service"]["Port"] == 80
    failures = await txn.failed(
        {"Node": {"Verb": "get", "Node": {"Node": "none"}}},
        {"Service": {"Verb": "cas", "Node": "txn-1", "Service": service}},
        {"Check": {"Verb": "delete-cas", "Check": name | check}},
        {"Check": {"Verb": "nope", "Check": name | check}},
        {"Check": {"Verb": "get"}},
    )
    assert failures == [
        (0, 'node "none" doesn\'t exist'),
        (1, 'failed to set service "web" on node "txn-1", index is stale'),
        (2, 'failed to delete check "c" on node "txn-1", index is stale'),
        (3, 'unknown Check verb "nope"'),
        (4, 'check "" on node "" doesn\'t exist'),
    ]
    assert await txn.failed(txn.op("get", "none"), {"service": {"Verb": "set"}}) == [
        (1, "Must provide service name")
    ]
    response = await txn({"Node": {"Verb": "delete", "Node": name}})
    assert response.json == {"Results": [], "Errors": None}


# --- read-only transactions


@pytest.mark.parametrize("query", ["", "?consistent", "?stale"])
async def test_read_only_transaction_has_query_metadata(txn: Txn, query: str) -> None:
    await txn.kv.put("a", "1")
    response = await txn(txn.op("get", "a"), query=query)
    while response.status == 409 and query == "?stale":
        response = await txn(txn.op("get", "a"), query=query)
    (entry,) = (await txn.kv.get("a")).json
    got = json.dumps(entry, separators=(",", ":"))
    expected = f'{{"Results":[{{"KV":{got}}}],"Errors":null,{TAIL}'
    if query != "?stale":
        assert response.text == expected
        assert response.headers["x-consul-lastcontact"] == "0"
    assert response.text.startswith(expected[:-100])
    assert list(response.json)[2:] == ["Index", "LastContact", "KnownLeader", "ConsistencyLevel"]
    assert response.headers["x-consul-knownleader"] == "true"
    assert "x-consul-index" not in response.headers


async def test_failed_read_only_transaction_has_query_metadata(txn: Txn) -> None:
    response = await txn(txn.op("get", "none"))
    assert response.status == 409
    assert response.text == (
        '{"Results":null,"Errors":[{"OpIndex":0,"What":"key \\"'
        + txn.prefix
        + 'none\\" doesn\'t exist"}],'
        + TAIL
    )
    assert response.headers["x-consul-knownleader"] == "true"


@pytest.mark.parametrize("body", ["[]", "null", "[{}]", '[{"KV":null}]', "[null]", '[{"X":{}}]'])
async def test_empty_transaction_is_a_read(wire: Wire, body: str) -> None:
    response = await wire("PUT", "/v1/txn", body)
    assert response.status == 200
    assert response.text == '{"Results":[],"Errors":null,' + TAIL


async def test_read_only_transaction_is_not_proposed(txn: Txn, replica: ObservedReplica) -> None:
    await txn.kv.put("a", "1")
    before = len(replica.commands)
    await txn.ok(txn.op("get", "a"), txn.op("check-not-exists", "b"))
    await txn(txn.op("set", "a", "2"), txn.op("nope", "a"))
    assert len(replica.commands) == before


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ("dc=other", 500, "No path to datacenter"),
        ("stale&consistent", 400, "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("index=abc", 400, "Invalid index"),
    ],
)
async def test_invalid_options_are_rejected(txn: Txn, query: str, status: int, text: str) -> None:
    response = await txn(txn.op("get-tree", "a"), query=f"?{query}")
    assert (response.status, response.text) == (status, text)
    written = await txn(txn.op("set", "a"), query=f"?{query}")
    assert written.status == (500 if status == 500 else 200), "a write ignores read options"


async def test_pretty_indents_the_response(txn: Txn) -> None:
    response = await txn(txn.op("delete", "a"), query="?pretty")
    assert response.text == '{\n    "Results": [],\n    "Errors": null\n}\n'


# --- malformed and oversized requests


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("", "EOF"),
        (" \n", "EOF"),
        ("[", "unexpected EOF"),
        ("{}", "json: cannot unmarshal object into Go value of type api.TxnOps"),
        ("5", "json: cannot unmarshal number into Go value of type api.TxnOps"),
        ("[5]", "json: cannot unmarshal number into Go value of type api.TxnOp"),
        (
            '[{"KV":5}]',
            "json: cannot unmarshal number into Go struct field TxnOp.KV of type api.KVTxnOp",
        ),
        (
            '[{"KV":{"Verb":5}}]',
            "json: cannot unmarshal number into Go struct field KVTxnOp.KV.Verb of type api.KVOp",
        ),
        (
            '[{"KV":{"Verb":"set","Key":"a","Value":5}}]',
            "json: cannot unmarshal number into Go struct field KVTxnOp.KV.Value of type []uint8",
        ),
        (
            '[{"KV":{"Verb":"set","Key":"a","Flags":-1}}]',
            "json: cannot unmarshal number -1 into Go struct field KVTxnOp.KV.Flags of type uint64",
        ),
        (
            '[{"KV":{"Verb":"set","Key":"a","Flags":18446744073709551616}}]',
            "json: cannot unmarshal number 18446744073709551616 into Go struct field "
            "KVTxnOp.KV.Flags of type uint64",
        ),
        (
            '[{"KV":{"Verb":"set","Key":"a","Flags":"1"}}]',
            "json: cannot unmarshal string into Go struct field KVTxnOp.KV.Flags of type uint64",
        ),
        ('[{"KV":{"Verb":"set","Key":"a","Value":"x"}}]', "illegal base64 data at input byte 0"),
        ('[{"KV":{"Verb":"set","Key":"a","Value":"MQ"}}]', "illegal base64 data at input byte 0"),
        ('[{"KV":{"Verb":"set","Key":"a","Value":"_-8="}}]', "illegal base64 data at input byte 0"),
        (
            '[{"KV":{"Verb":"set","Key":"a","Value":"\\u00e9"}}]',
            "illegal base64 data at input byte",
        ),
        ('[{"KV":{"Verb":"set","Key":"a","Val":"MQ=="}}]', 'json: unknown field "Val"'),
        ("[" * 100_000, ""),
    ],
    ids=lambda value: value[:40],
)
async def test_malformed_bodies_are_rejected(wire: Wire, body: str, reason: str) -> None:
    response = await wire("PUT", "/v1/txn", body)
    assert response.status == 400
    assert response.text.startswith(f"Failed to parse body: {reason}")


async def test_irrelevant_fields_are_ignored(txn: Txn) -> None:
    """Version 0.1.0 ignored them too, and existing clients send them."""
    response = await txn({"X": 1} | txn.op("set", "a", "1", Extra=1))
    assert response.status == 200
    assert (await txn.kv.entry("a"))["Value"] == "MQ=="


async def test_bom_and_utf16_are_accepted_but_other_encodings_are_not(txn: Txn) -> None:
    """Windows editors write a byte-order mark or UTF-16. Guessing a code page could merge two keys."""
    body = json.dumps([txn.op("set", "ä", Value="MQ==")], ensure_ascii=False)
    for encoding in ("utf-8-sig", "utf-16"):
        assert (await txn.kv.wire("PUT", "/v1/txn", body.encode(encoding))).status == 200
        assert (await txn.kv.entry("ä"))["Value"] == "MQ=="
        await txn.kv.delete("ä")
    rejected = await txn.kv.wire("PUT", "/v1/txn", body.encode("cp1252"))
    assert (rejected.status, "Failed to parse body: invalid UTF-8 at byte" in rejected.text) == (
        400,
        True,
    )


async def test_field_names_are_case_insensitive(txn: Txn) -> None:
    """Also, base64 may contain newlines, and data after the JSON document is ignored."""
    members = {
        "verb": "set",
        "KEY": f"{txn.prefix}a",
        "vaLue": "MQ==\n",
        "flags": 2**64 - 1,
        "unknown": {},
    }
    body = json.dumps([{"kv": members}]) + " trailing"
    response = await txn.kv.wire("PUT", "/v1/txn", body)
    assert response.status == 200, response
    entry = await txn.kv.entry("a")
    assert (entry["Value"], entry["Flags"]) == ("MQ==", 2**64 - 1)


async def test_more_than_128_operations_are_rejected(txn: Txn) -> None:
    """Vault relies on a limit of 128."""
    assert (await txn(*[txn.op("get-or-empty", "a")] * 128)).status == 200
    response = await txn(*[txn.op("get-or-empty", "a")] * 129)
    assert (response.status, response.text) == (
        413,
        "Transaction contains too many operations (129 > 128). The setting is txn_ops_max.",
    )


@pytest.mark.parametrize("chunked", [False, True])
async def test_oversized_body_is_rejected(wire: Wire, txn: Txn, chunked: bool) -> None:
    body = json.dumps([txn.op("set", "a", "x" * 500_000)]).encode()
    length = len(body)
    if chunked:
        reader, writer = await wire.connect()
        writer.write(
            b"PUT /v1/txn HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        writer.write(b"%x\r\n%b\r\n0\r\n\r\n" % (length, body))
        response = await read_response(reader)
    else:
        response = await wire("PUT", "/v1/txn", body)
    assert response.status == 413
    shown = "" if chunked else f"({length} bytes)"
    assert response.text.startswith(f"Request body{shown} too large, max size: 524288 bytes. See ")
    assert (await txn.kv.get("a")).status == 404


@pytest.mark.parametrize("verb", ["set", "get", "delete-tree"])
async def test_key_with_a_leading_slash_is_rejected(wire: Wire, verb: str) -> None:
    response = await wire("PUT", "/v1/txn", json.dumps([{"KV": {"Verb": verb, "Key": "/a"}}]))
    assert response.status == 400
    assert response.text.startswith(
        "Invalid key in transaction: invalid key name, must not begin with"
    )


async def test_unusual_keys_are_accepted(txn: Txn) -> None:
    keys = ["ç", "a b", "a:b", "..", "a//b", "", "\u2028", "\U0001f600", "a\nb"]
    await txn.ok(*[txn.op("set", "/" + key, key) for key in keys])
    results = await txn.ok(*[txn.op("get", "/" + key) for key in keys])
    assert [base64.b64decode(r["Value"] or "").decode() for r in results] == keys


async def test_overlong_key_is_rejected(txn: Txn) -> None:
    response = await txn(txn.op("set", "x" * 5000))
    assert response.status == 400
    assert response.text.startswith("Key is too long (")


async def test_other_methods_are_405(wire: Wire) -> None:
    response = await wire("POST", "/v1/txn", "[]")
    assert (response.status, response.headers["allow"]) == (405, "OPTIONS,PUT")


# --- no leader, unknown outcomes


async def test_only_a_stale_read_works_without_a_leader(txn: Txn, replica: ObservedReplica) -> None:
    replica.write_error = replica.read_error = NoLeader()
    for op in (txn.op("set", "a"), txn.op("get-or-empty", "a"), txn.op("nope", "a")):
        response = await txn(op)
        assert (response.status, response.text) == (500, "No cluster leader")
        assert response.headers["retry-after"] == "1"
    stale = await txn(txn.op("get-or-empty", "a"), query="?stale")
    assert stale.status == 200


async def test_unknown_outcome_is_reported(txn: Txn, replica: ObservedReplica) -> None:
    """See RC-58."""
    replica.write_error = LeadershipLost()
    response = await txn(txn.op("set", "a"))
    assert response.status == 500
    assert response.text.startswith("leadership lost while committing log: the outcome")
