"""The challenge-response exchange for the peer secret, and the peers that it rejects."""

import asyncio
import contextlib
from dataclasses import replace
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from kvnode.errors import RemoteProtocolError, SettingError
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.framing import (
    HEADER_BYTES,
    pack_frame,
    unpack_frame,
    unpack_hello_frame,
)
from kvnode.server.replication.transport.handshake import (
    Lane,
    RejectReason,
    hello_frame,
    parse_refused,
    refused_frame,
)
from kvnode.server.replication.transport.secret import (
    PeerSecrets,
    Proof,
    challenge_frame,
    parse_proof,
    parse_secrets,
)
from tests.support.transports import QUICK

LONG_TIMEOUTS = replace(QUICK, greet_timeout_s=5.0, connect_timeout_s=5.0)
"""On a busy machine, an early timeout would otherwise suppress other log lines for ten seconds."""
ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"
FRAME = pack_frame((framing.HELLO, "who I am"))


@pytest.fixture
def net(net):
    net.start = partial(net.start, settings=LONG_TIMEOUTS)
    return net


def secret(*lines):
    return parse_secrets("\n".join(lines), "test")


def frame_of(packed):
    return unpack_hello_frame(packed[HEADER_BYTES:])


def ends(dialer=None, listener=None, channels=(b"", b"")):
    """Return two ends that have exchanged their nonces."""
    created = (
        Proof(dialer or secret(ONE), dialed=True, channel=channels[0]),
        Proof(listener or secret(ONE), dialed=False, channel=channels[1]),
    )
    created[0].on_challenge(frame_of(created[1].challenge()))
    created[1].on_challenge(frame_of(created[0].challenge()))
    return created


def test_both_ends_prove_the_secret():
    dialer, listener = ends()
    assert listener.check(frame_of(dialer.prove(FRAME))) == FRAME[HEADER_BYTES:]
    assert dialer.check(frame_of(listener.prove(FRAME))) == FRAME[HEADER_BYTES:]


def test_proof_with_a_wrong_secret_is_rejected():
    dialer, listener = ends(secret(TWO))
    assert listener.check(frame_of(dialer.prove(FRAME))) is None
    dialer, listener = ends(secret(ONE), secret(ONE, TWO))
    impostor = ends(secret(TWO), secret(TWO))[1]
    impostor.check(frame_of(ends(secret(TWO))[0].prove(FRAME)))
    assert dialer.check(frame_of(ends()[0].prove(FRAME))) is None


def test_listener_accepts_any_listed_secret_and_responds_with_it():
    """A secret is rotated node by node: all accept it, then all use it, then the old one is removed."""
    for ours, theirs in (((ONE,), (TWO, ONE)), ((TWO, ONE), (ONE, TWO)), ((TWO,), (TWO, ONE))):
        dialer, listener = ends(secret(*ours), secret(*theirs))
        assert listener.check(frame_of(dialer.prove(FRAME)))
        assert dialer.check(frame_of(listener.prove(FRAME)))


def test_reflected_proof_is_rejected():
    """The dialer's own proof is sent back to it."""
    dialer, _ = ends()
    assert dialer.check(frame_of(dialer.prove(FRAME))) is None


def test_reflected_nonce_is_rejected():
    proof = Proof(secret(ONE), dialed=True, channel=b"")
    with pytest.raises(RemoteProtocolError, match="came back"):
        proof.on_challenge(frame_of(proof.challenge()))


def test_proof_is_valid_only_on_its_own_connection():
    """A replay has different nonces, and a relay between TLS connections has a different channel
    binding.
    """
    dialer, _ = ends()
    assert ends()[1].check(frame_of(dialer.prove(FRAME))) is None
    dialer, listener = ends(channels=(b"one", b"two"))
    assert listener.check(frame_of(dialer.prove(FRAME))) is None
    dialer, listener = ends(channels=(b"one", b"one"))
    assert listener.check(frame_of(dialer.prove(FRAME)))


def test_proof_is_valid_only_for_its_own_frame():
    dialer, listener = ends()
    kind, mac, _ = frame_of(dialer.prove(FRAME))
    other = pack_frame((framing.HELLO, "somebody else"))[HEADER_BYTES:]
    assert listener.check((kind, mac, other)) is None


@given(st.integers(0, 31), st.integers(1, 255))
def test_any_change_to_the_mac_is_detected(place, change):
    dialer, listener = ends()
    kind, mac, body = frame_of(dialer.prove(FRAME))
    bent = bytearray(mac)
    bent[place] ^= change
    assert listener.check((kind, bytes(bent), body)) is None


@given(st.lists(st.none() | st.booleans() | st.integers() | st.text() | st.binary(), max_size=5))
def test_arbitrary_frames_are_parsed_or_rejected(fields):
    for kind in (framing.CHALLENGE, framing.PROOF):
        for frame in ((kind, *fields), (kind, "kvnode secret", 1, *fields)):
            proof = Proof(secret(ONE), dialed=False, channel=b"")
            with contextlib.suppress(RemoteProtocolError):
                proof.on_challenge(frame)
            with contextlib.suppress(RemoteProtocolError):
                assert proof.check(frame) is None


def test_frames_out_of_order_are_rejected():
    proof = Proof(secret(ONE), dialed=False, channel=b"")
    with pytest.raises(RemoteProtocolError, match="before its challenge"):
        proof.check((framing.PROOF, bytes(32), b"x"))
    proof.on_challenge(challenge_frame(bytes(32)))
    with pytest.raises(RemoteProtocolError, match="second"):
        proof.on_challenge(challenge_frame(bytes(32)))
    with pytest.raises(RemoteProtocolError):
        parse_proof((framing.PROOF, bytes(31), b"x"))


def test_secret_file_is_parsed():
    found = secret("", "# a comment", f"  {ONE}  ", TWO)
    assert found == PeerSecrets(ONE.encode(), (ONE.encode(), TWO.encode()), none_accepted=False)
    assert secret("allow-none", ONE).proving is None
    assert secret(ONE, "allow-none").none_accepted
    assert secret("allow-none") == secret('"allow-none"') == PeerSecrets()
    for lines in (("",), ("short",), ("x" * 1025,), (ONE,) * 17):
        with pytest.raises(SettingError):
            secret(*lines)


def test_secrets_are_never_displayed(tmp_path):
    assert ONE not in repr(secret(ONE))
    with pytest.raises(SettingError) as error:
        secret("hunter2")
    assert "hunter2" not in str(error.value)


# -- over real connections --------------------------------------------------------------------------


def both_up(a, b):
    return lambda: a.connected() == {"b": True} and b.connected() == {"a": True}


async def test_nodes_with_the_same_secret_connect(net):
    a, b = await net.pair(secrets=lambda: secret(ONE))
    assert await net.request(a, "b", "m", 5) == (("m", 5), None)
    assert (await net.request_address(a, b.address))[1] is None
    assert (await net.request_address(a, a.address))[1] is None, "a request to itself works too"
    a.hello = a.hello._replace(http_address="elsewhere:1")
    await net.until(lambda: any(h.http_address == "elsewhere:1" for h in b.recorder.hellos))


@pytest.mark.parametrize(
    ("ours", "theirs", "hint"),
    [
        (secret(ONE), secret(TWO), "the peer secrets differ"),
        (secret(ONE), PeerSecrets(), "this node has no peer secret"),
        (PeerSecrets(), secret(ONE), "did not prove the peer secret"),
    ],
)
async def test_nodes_with_different_secrets_do_not_connect(net, ours, theirs, hint):
    with capture_logs() as logs:
        a, b = (
            await net.start("a", secrets=lambda: ours),
            await net.start("b", secrets=lambda: theirs),
        )
        a.set_peers({"b": (b.address,)})
        await net.until(lambda: b.metrics.secret_refused)
        value, error = await net.request_address(a, b.address)
        assert value is None
        assert error.took_effect == "no"
        assert hint in str(error)
    assert a.connected() == {"b": False}
    assert not a.recorder.hellos
    assert not b.recorder.hellos, "the peer's HELLO must not be processed"
    rejected = [entry for entry in logs if entry["event"] == "peer_secret_refused"]
    assert len(rejected) == 1
    assert hint in rejected[0]["why"]
    assert ONE not in str(logs)
    assert TWO not in str(logs)


async def test_secret_can_be_enabled_and_rotated_without_downtime(net):
    """Each step is applied to one node at a time, and both directions keep working throughout."""
    a, b = await net.pair()
    steps = (
        secret("allow-none", ONE), secret(ONE, "allow-none"), secret(ONE),
        secret(ONE, TWO), secret(TWO, ONE), secret(TWO),
    )  # fmt: skip
    for step in steps:
        for node in (a, b):
            node.secrets = lambda step=step: step
            assert (await net.request_address(a, b.address))[1] is None
            assert (await net.request_address(b, a.address))[1] is None
    assert a.metrics.secret_refused == b.metrics.secret_refused == 0


class FakeListener:
    """A listener that sends the same frames on every connection."""

    def __init__(self, *frames):
        self.frames = frames
        self.got = []

    async def __aenter__(self):
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_):
        self.server.close()
        await self.server.wait_closed()

    async def serve(self, reader, writer):
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            length = int.from_bytes(await reader.readexactly(4), "big")
            self.got.append(unpack_frame(await reader.readexactly(length)))
            for frame in self.frames:
                writer.write(pack_frame(frame) if isinstance(frame, tuple) else frame)
            await reader.read()
        writer.close()


async def test_removal_without_a_proof_is_ignored(net):
    """RC-47: only a peer that has proved the secret can make a node give up its data."""
    gone = refused_frame(RejectReason.REMOVED, "gone", net.hello("b"))
    a = await net.start("a", secrets=lambda: secret(ONE))
    async with FakeListener(gone) as fake:
        a.set_peers({"b": (fake.address,)})
        await net.until(lambda: len(fake.got) >= 3)
    assert a.metrics.refused
    assert a.recorder.removed == 0
    assert all(frame[0] == framing.CHALLENGE for frame in fake.got), (
        "an unauthenticated peer must get no data"
    )


async def test_dialer_rejects_a_listener_that_skips_the_proof(net):
    """The listener sends a bare HELLO, like a node without a secret."""
    a = await net.start("a", secrets=lambda: secret(ONE, "allow-none"))
    async with FakeListener(hello_frame(net.hello("b"), Lane.FAST)) as fake:
        a.set_peers({"b": (fake.address,)})
        await net.until(lambda: a.metrics.secret_refused)
    assert not a.recorder.hellos


async def test_removal_with_a_proof_is_accepted(net):
    """The REFUSED frame itself is wrapped in a proof."""
    a = await net.start("a", secrets=lambda: secret(ONE))
    b = await net.start("b", secrets=lambda: secret(ONE))
    b.recorder.is_removed = lambda node_id: node_id == "a"
    a.set_peers({"b": (b.address,)})
    await net.until(lambda: a.recorder.removed)


@pytest.mark.parametrize(
    "frames",
    [
        [(framing.PROOF, bytes(32), b"x")],
        [challenge_frame(bytes(32)), challenge_frame(bytes(32))],
        [challenge_frame(bytes(32)), (framing.PROOF, bytes(32), b"x")],
        [challenge_frame(bytes(32)), hello_frame(("x",) * 8, Lane.FAST)],
        [(framing.CHALLENGE, "kvnode secret", 2, bytes(32))],
        [(framing.REQUEST, 1, "write", [])],
    ],
)
async def test_client_without_the_secret_is_rejected(net, frames):
    a = await net.start("a", secrets=lambda: secret(ONE))
    reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
    for frame in frames:
        writer.write(pack_frame(frame))
    with contextlib.suppress(ConnectionError):
        await reader.read()
    writer.close()
    assert not a.recorder.hellos
    assert a.metrics.protocol_errors + a.metrics.secret_refused == 1


async def test_old_version_gets_a_readable_rejection(net):
    """It sends HELLO first and gets a plain REFUSED frame, which it can parse."""
    a = await net.start("a", secrets=lambda: secret(ONE))
    reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
    writer.write(pack_frame(hello_frame(net.hello("b"), Lane.BULK)))
    length = int.from_bytes(await reader.readexactly(4), "big")
    rejected = parse_refused(unpack_frame(await reader.readexactly(length)))
    assert rejected.refusal is RejectReason.SECRET
    assert "--peer-secret-file" in rejected.text
    writer.close()
