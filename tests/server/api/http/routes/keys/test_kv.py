"""Unit tests of KV request parsing and JSON encoding, without a server."""

import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.kv_serializers import entry_json
from kvnode.server.api.http.messages import Response, json_string, prettify
from kvnode.server.api.http.operations import Operation, Read, Write
from kvnode.server.api.http.query_options import NO_OPTIONS, parse_options
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.encoding.records import KVPair
from tests.support.http.kv_requests import parse_kv
from tests.support.http.runners import runner_for
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

SETTINGS = HttpSettings(node_name="kvnode-0")


def parse(method: str, target: bytes, body: bytes = b"") -> Operation | Response:
    path, _, query = target.partition(b"?")
    return parse_kv(method, path, query, body, SETTINGS)


@pytest.mark.parametrize(
    ("method", "target", "command"),
    [
        ("PUT", b"/v1/kv/a", KvSet(b"a", b"v")),
        ("POST", b"/v1/kv/a%20b?flags=7", KvSet(b"a b", b"v", 7)),
        ("PUT", b"/kv/a?cas=0", KvSet(b"a", b"v", 0, 0)),
        ("PUT", b"/v1/kv/%E7?cas=3&flags=1", KvSet(b"\xe7", b"v", 1, 3)),
        ("DELETE", b"/v1/kv/a/", KvDelete(b"a/")),
        ("DELETE", b"/v1/kv/a?cas=4", KvDelete(b"a", 4)),
        ("DELETE", b"/v1/kv/a?recurse", KvDeleteTree(b"a")),
        ("DELETE", b"/v1/kv/?recurse=1", KvDeleteTree(b"")),
    ],
)
def test_writes_become_commands(method: str, target: bytes, command: object) -> None:
    operation = parse(method, target, b"v")
    assert isinstance(operation, Write)
    assert operation.command == command


def test_empty_and_short_queries_are_cached() -> None:
    assert parse_options(b"") is NO_OPTIONS
    assert parse_options(b"stale") is parse_options(b"stale"), "the result is cached"


def test_long_queries_are_not_cached() -> None:
    """A client must not be able to fill the memory with query strings (RC-67)."""
    query = b"x=" + b"a" * 200
    assert parse_options(query) is not parse_options(query)


keys = st.binary(min_size=1, max_size=30)
uint64 = st.integers(0, 2**64 - 1)


@given(keys, st.binary(max_size=50), uint64, uint64, st.sampled_from(["", "6f1c2c1e-8a2b"]))
def test_entry_json_has_exactly_the_expected_fields(
    key: bytes, value: bytes, flags: int, index: int, session: str
) -> None:
    """The JSON is formatted by hand, so the test checks it with a real parser."""
    document = entry_json(KVPair(key, value, flags, 1, index, 2, session))
    entry = json.loads(document)
    names = ["LockIndex", "Key", "Flags", "Value", "Session", "CreateIndex", "ModifyIndex"]
    assert list(entry) == [name for name in names if session or name != "Session"]
    assert entry["Flags"] == flags
    assert entry["ModifyIndex"] == index
    assert (base64.b64decode(entry["Value"]) if value else entry["Value"]) == (value or None)
    assert not set(document) & set(b"<>&")


@given(keys)
def test_json_strings_round_trip_when_they_are_utf8(key: bytes) -> None:
    shown = json.loads(json_string(key))
    assert shown == "".join(
        c if not "\udc80" <= c <= "\udcff" else "\ufffd"
        for c in key.decode("utf-8", "surrogateescape")
    )


def test_line_separators_are_escaped_as_in_go() -> None:
    assert json_string("\u2028\u2029".encode()) == b'"\\u2028\\u2029"'


@given(st.recursive(st.none() | st.integers() | st.text(), lambda s: st.lists(s, max_size=3)))
def test_pretty_changes_only_the_layout(value: object) -> None:
    compact = json.dumps(value).encode()
    assert json.loads(prettify(compact)) == value
    assert prettify(b"[]") == b"[]\n"


@pytest.mark.interpreted
async def test_store_exception_becomes_an_error_response() -> None:
    """A callback must not raise into the replica."""
    replica = ObservedReplica()
    responses: list[Response] = []
    operation = parse("GET", b"/v1/kv/a")
    assert isinstance(operation, Read)

    def explode(key: bytes) -> None:
        raise RuntimeError(f"no {key!r}")

    class Broken:
        get = staticmethod(explode)

    replica.store = Broken()  # type: ignore[assignment]
    runner = runner_for(replica, SETTINGS)
    runner.start(operation, responses.append)
    await until(lambda: responses)
    assert (responses[0].status, responses[0].body) == (500, b"internal error")
