"""Decoding of request bodies: surrogates, huge numbers, depth and size."""

import pytest

from kvnode.common import limits
from kvnode.common.gocompat.go_json import load


@pytest.mark.parametrize(
    ("escaped", "decoded"),
    [
        (r"\ud800", "\ufffd"),
        (r"a\uDC00b", "a\ufffdb"),
        (r"\ud83d\ude00", "😀"),
        (r"\ud800\ud83d\ude00\ude00", "\ufffd😀\ufffd"),
        (r"\\ud800", r"\ud800"),
        (r"\\ud800\udc00", "\\ud800\ufffd"),
        (r"\\\ud800", "\\\ufffd"),
    ],
)
def test_lone_surrogates_are_replaced_in_keys_and_values(escaped: str, decoded: str) -> None:
    assert load(f'{{"{escaped}":["{escaped}"]}}'.encode()) == {decoded: [decoded]}


@pytest.mark.parametrize("number", [str(10**400), "-" + "9" * 5000, "1e400"], ids=len)
def test_number_beyond_float_range_is_rejected(number: str) -> None:
    with pytest.raises(ValueError, match="cannot unmarshal number"):
        load(f"[{number}]".encode())


def test_large_integers_stay_exact() -> None:
    assert load(b"[18446744073709551615]") == [2**64 - 1]


def test_depth_and_number_of_values_are_limited() -> None:
    depth = limits.JSON_DEPTH.maximum
    load(b"[" * depth + b"1" + b"]" * depth)
    with pytest.raises(ValueError, match="nesting depth"):
        load(b"[" * (depth + 1) + b"1" + b"]" * (depth + 1))
    with pytest.raises(ValueError, match="number of values"):
        load(b"[" + b"[]," * limits.JSON_VALUES.maximum + b"1]")
