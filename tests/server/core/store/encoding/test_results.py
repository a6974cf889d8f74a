"""The encoding of stored results, which must be identical on every node and in every version."""

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import KVPair
from kvnode.server.core.store.encoding.results import pack, packed_items, packed_size, unpack


def test_pairs_are_encoded_like_plain_tuples() -> None:
    pair = KVPair(b"a", b"", 0, 7, 7, 0, "")
    others = (
        pair._replace(key=b"b" * 200),
        pair._replace(value=b"v", flags=2**64 - 1, session="s"),
    )
    pairs = (pair, *others, pair, (1, None))
    plain = tuple(map(tuple, pairs))
    assert pack(pairs) == pack(plain)
    assert unpack(pack(pairs)) == plain


@pytest.mark.parametrize(
    "value", ["", "é" * 200, None, False, 0, 7, -(2**70), b"", b"b" * 128, ((), ("a", (1, True)))]
)
def test_size_is_known_without_packing(value: object) -> None:
    assert packed_size(value) == len(pack(value))
    assert unpack(pack(value)) == value


def test_items_are_cut_out_without_decoding() -> None:
    items = ("é" * 70_000, None, (True, (b"", -1), ()), False, "last")
    data = b"head" + pack(items)
    for first in range(len(items)):
        for count in range(len(items) - first + 1):
            expected = b"".join(map(pack, items[first : first + count]))
            assert packed_items(data, 4, first, count) == expected
    with pytest.raises(CorruptLog):
        packed_items(data[:100], 4, 2, 1)
