"""Consul's export format: the shortcuts for plain exports accept and reject the same input."""

import json

import pytest

from kvnode.common.formats import Item, read

ENTRY = {"key": "a", "flags": 1, "value": "MQ=="}


@pytest.mark.parametrize(
    ("fields", "item"),
    [
        ({}, Item("a", b"1", 1)),
        ({"key": "é\ud800"}, Item("é\ufffd", b"1", 1)),
        ({"value": "MQ\r\n=="}, Item("a", b"1", 1)),
        ({"value": None, "flags": None}, Item("a", b"")),
        ({"value_base64": "Mg=="}, Item("a", b"2", 1)),
    ],
)
def test_entry_is_read_with_and_without_comments(fields: dict[str, object], item: Item) -> None:
    entry = json.dumps(ENTRY | fields)
    for text in (f"[{entry}]", f"[{entry}, // a comment\n]"):
        assert read(text.encode(), "export.json") == [item]


@pytest.mark.parametrize(
    ("field", "value"),
    [("key", ""), ("key", 1), ("flags", True), ("flags", -1), ("flags", 2**64), ("value", "M Q==")],
)
def test_invalid_field_is_named(field: str, value: object) -> None:
    with pytest.raises(ValueError, match=field):
        read(json.dumps([ENTRY | {field: value}]).encode(), "export.json")
