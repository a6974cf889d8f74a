"""The encoding of stored results, which must be identical on every node and in every version."""

from kvnode.store.encoding.records import KVPair
from kvnode.store.encoding.results import pack, unpack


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
