import itertools
import struct
import tracemalloc

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvnode.errors import LocalProtocolError, RemoteProtocolError
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.framing import (
    FrameDecoder,
    check_plain,
    pack_frame,
    unpack_frame,
)

PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.binary() | st.text(),
    lambda inner: st.lists(inner).map(tuple) | st.dictionaries(st.text(), inner),
    max_leaves=20,
)


def cut(data: bytes, places: list[int]) -> list[bytes]:
    marks = sorted({0, len(data), *(p % (len(data) + 1) for p in places)})
    return [data[a:b] for a, b in itertools.pairwise(marks)]


def feed_all(decoder: FrameDecoder, pieces: list[bytes]) -> list[bytes]:
    return [bytes(body) for piece in pieces for body in decoder.feed(piece)]


@given(st.lists(st.binary(min_size=1, max_size=300)), st.lists(st.integers(0, 10_000)))
def test_any_split_of_the_stream_gives_the_same_frames(bodies, places):
    """TCP does not preserve message boundaries."""
    stream = b"".join(struct.pack("!I", len(body)) + body for body in bodies)
    decoder = FrameDecoder()
    assert feed_all(decoder, cut(stream, places)) == bodies
    assert len(decoder._kept) == 0


@given(st.binary(max_size=8) | st.binary(max_size=300).map(lambda body: pack_frame((6, body))))
@example(struct.pack("!I", 3) + b"abc")
def test_is_whole_recognizes_exactly_one_frame(data):
    """Such data bypasses ``feed``."""
    decoder = FrameDecoder(200)
    try:
        expected = len(list(FrameDecoder(200).feed(data + data))) == 2
    except RemoteProtocolError:
        expected = False
    assert decoder.is_whole(data) == expected
    list(decoder.feed(b"\0"))
    assert not decoder.is_whole(data)


@pytest.mark.slow
@given(st.lists(PLAIN))
def test_frames_round_trip(values):
    frame = (7, *values)
    (body,) = FrameDecoder().feed(pack_frame(frame))
    assert unpack_frame(body) == frame


@given(st.binary(max_size=2000), st.lists(st.integers(0, 2000)))
def test_arbitrary_bytes_give_frames_or_a_protocol_error(data, places):
    """A port scanner must not crash a node, whatever it sends and however the bytes are split."""

    def run(pieces):
        seen = []
        decoder = FrameDecoder(500)
        try:
            for piece in pieces:
                for body in decoder.feed(piece):
                    seen.append(unpack_frame(body))  # noqa: PERF401 - what came before an error counts
                assert len(decoder._kept) <= 504
        except RemoteProtocolError:
            seen.append(None)
        return seen

    assert run([data]) == run(cut(data, places)) or b"\xca" in data or b"\xcb" in data  # NaN != NaN


@given(st.binary(max_size=500))
def test_arbitrary_bodies_are_decoded_or_rejected(body):
    try:
        frame = unpack_frame(body)
        assert type(frame[0]) is int
        check_plain(frame)
    except RemoteProtocolError:
        pass


def test_oversized_frame_is_rejected_by_its_header():
    """None of the frame is buffered."""
    decoder = FrameDecoder(100)
    with pytest.raises(RemoteProtocolError):
        list(decoder.feed(struct.pack("!I", 101)))
    assert len(decoder._kept) == 0


def test_empty_frame_is_rejected():
    with pytest.raises(RemoteProtocolError):
        list(FrameDecoder().feed(bytes(4)))


def test_valid_frames_before_an_invalid_one_are_yielded():
    good = pack_frame((6,))
    frames = FrameDecoder(100).feed(good + b"\xff\xff\xff\xff")
    assert unpack_frame(next(frames)) == (6,)
    with pytest.raises(RemoteProtocolError):
        next(frames)


def test_frame_received_byte_by_byte_needs_only_its_own_size():
    """The decoder must not keep a list of millions of one-byte pieces."""
    decoder = FrameDecoder()
    list(decoder.feed(struct.pack("!I", 50_000)))
    tracemalloc.start()
    for _ in range(49_999):
        list(decoder.feed(b"x"))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 300_000
    assert [len(body) for body in decoder.feed(b"x")] == [50_000]


def test_forged_array_headers_use_limited_memory():
    """Each of 1,024 nesting levels can declare an array, so the array limit caps the reserved memory."""
    body = (b"\xdd" + struct.pack("!I", framing.ARRAY_LEN_MAX)) * 2000
    tracemalloc.start()
    with pytest.raises(RemoteProtocolError):
        unpack_frame(body)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 80 * 1024 * 1024
    with pytest.raises(RemoteProtocolError):
        unpack_frame(b"\xdd" + struct.pack("!I", framing.ARRAY_LEN_MAX + 1) + b"\x00" * 9000)


@pytest.mark.parametrize(
    "body",
    [
        b"\x01",  # not an array
        b"\x90",  # empty
        b"\x91\xa1x",  # the kind is a string
        b"\x91\xc3",  # the kind is a boolean
        b"\x92\x01",  # truncated
        b"\x91\x01\x01",  # trailing data
        b"\x92\x01\xd4\x05\x00",  # extension type
        b"\x92\x01\xd6\xff\x00\x00\x00\x00",  # timestamp
        b"\x92\x01\xa1\xff",  # invalid UTF-8
        b"\x91" * 1000 + b"\x01",  # nested arrays without a kind
        b"\x91" * 5000 + b"\x01",
        b"\x92\x01\x81\x90\x01",  # a map key that is an array
    ],
)
def test_malformed_frame_is_rejected(body):
    with pytest.raises(RemoteProtocolError):
        check_plain(unpack_frame(body))


def test_payloads_are_plain_and_shallow():
    deep = ()
    for _ in range(framing.DEPTH_MAX - 1):
        deep = (deep,)
    check_plain((deep, {"k": 1}, None))
    with pytest.raises(RemoteProtocolError):
        check_plain(((((deep,),),),))
    with pytest.raises(RemoteProtocolError):
        check_plain({"k": [1]})


@pytest.mark.parametrize("value", [object(), 2**64, "\ud800", {1, 2}, [[]] * 1 + [object()]])
def test_unpackable_value_raises_and_does_not_affect_the_next_frame(value):
    """The packer is shared, so a failed frame must leave nothing in its buffer."""
    with pytest.raises(LocalProtocolError):
        pack_frame((1, "left over", value))
    assert pack_frame((6,)) == b"\x00\x00\x00\x02\x91\x06"


def test_oversized_frame_is_not_packed():
    with pytest.raises(LocalProtocolError):
        pack_frame((1, bytes(100)), 100)


def test_http_on_the_peer_port_gets_a_specific_error():
    """This happens if --retry-join names the HTTP port, or a browser opens the peer port."""
    for data, why in (
        (b"HTTP/1.1 400 Bad Request\r\n", "HTTP port"),
        (b"GET / HTTP/1.1", "peer port"),
    ):
        with pytest.raises(RemoteProtocolError, match=why):
            list(FrameDecoder().feed(data))
