"""Catalog records, and the cache of decoded rows."""

import pytest

from kvnode.server.core.store.encoding import catalog
from kvnode.server.core.store.encoding.catalog import (
    Check,
    DecodedRows,
    Node,
    Service,
    check_key,
    encode_record,
    is_unchanged,
    with_indexes,
)
from kvnode.server.core.store.encoding.validation import builder

RAW = check_key("n1", "c")


def record(output: str, raw: bytes = RAW) -> bytes:
    return encode_record(raw, Check("n1", "c", "c", output=output))


def test_an_unchanged_record_is_decoded_once() -> None:
    rows = DecodedRows()
    assert rows.read(builder(Check), RAW, record("a")) is rows.read(
        builder(Check), RAW, record("a")
    )


def test_check_updates_do_not_grow_the_cache() -> None:
    """A TTL check writes a new record every few seconds."""
    rows = DecodedRows()
    for number in range(1000):
        output = f"{number:04}"
        assert rows.read(builder(Check), RAW, record(output)).output == output
    assert rows.bytes == len(record("0000"))
    rows.forget(RAW)
    assert rows.bytes == 0


def test_cache_is_limited_in_bytes() -> None:
    """The output of a check can be several kilobytes long."""
    rows = DecodedRows()
    for number in range(1200):
        raw = check_key("n1", str(number))
        rows.read(builder(Check), raw, record("x" * 4096, raw))
        assert rows.bytes <= catalog.DECODED_BYTES_MAX
    assert rows.bytes > 0


@pytest.mark.parametrize(
    "record", [Node("", "n", "a"), Service("n", "s", "s"), Check("n", "c", "")]
)
def test_indexes_are_replaced_and_ignored_in_comparisons(record) -> None:
    stored = with_indexes(record, 3, 5)
    assert type(stored) is type(record)
    assert stored == record._replace(create_index=3, modify_index=5)
    assert is_unchanged(record, stored)
    for field in set(record._fields) - {"create_index", "modify_index"}:
        assert not is_unchanged(record._replace(**{field: None}), stored)
