"""Fuzzing of peer authentication, with an unauthenticated dialler or listener.

Without the cluster secret, no input is processed or trusted, including rejections, however it is
fragmented. Such a connection uses no more memory than one handshake. A peer with the secret is
accepted.
"""

import asyncio
import random
from contextlib import suppress
from functools import cache
from typing import Any

import pytest

from kvnode.common.scheduling.alarm import Alarm
from kvnode.errors import RemoteProtocolError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.connection import PeerConnection
from kvnode.server.replication.transport.framing import FrameDecoder, pack_frame, unpack_frame
from kvnode.server.replication.transport.handshake import (
    Lane,
    RejectReason,
    hello_frame,
    refused_frame,
)
from kvnode.server.replication.transport.reports import Reports
from kvnode.server.replication.transport.secret import (
    PeerSecrets,
    Proof,
    challenge_frame,
    parse_secrets,
)
from kvnode.server.replication.transport.settings import TransportSettings
from tests.suites.fuzz.harness import fuzz, in_every_tier, mutate, value

OURS = Hello(1, "cluster", NodeId("a" * 36), "n-0", 3, "host:8300", "host:8500", 3)
THEIRS = OURS._replace(node_id=NodeId("b" * 36), name="n-1", address="host:8301")
SECRETS = parse_secrets("the-secret-of-the-cluster\nthe-next-secret-of-it", "test")
GUESSES = parse_secrets("the-secret-of-the-clustes\nanother-secret-altogether", "test")


@cache
def idle_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop that is only used to create futures."""
    return asyncio.new_event_loop()


class Pipe:
    """A fake transport that records writes."""

    def __init__(self) -> None:
        self.written = bytearray()
        self.closed = False

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        self.closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.closed

    def get_extra_info(self, name: str) -> Any:
        return None

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int) -> None:
        assert high


class Watcher:
    """A fake connection owner that records every message that passes authentication."""

    def __init__(self, secrets: PeerSecrets) -> None:
        self.hello = OURS
        self.settings = TransportSettings()
        self.secrets = lambda: secrets
        self.reports = Reports(lambda: 0.0)
        self.sweeps = Alarm(lambda: None)
        self.sweeps.close()  # no event loop is running
        self.through: list[str] = []

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        class Loop:
            create_future = staticmethod(idle_loop().create_future)
            time = staticmethod(lambda: 0.0)
            call_soon = staticmethod(lambda *_: None)

        return Loop()  # type: ignore[return-value]

    def opened(self, connection: PeerConnection) -> None: ...

    def lost(self, connection: PeerConnection) -> None: ...

    def greet(self, *_: object) -> None:
        self.through.append("greet")

    def greeted(self, *_: object) -> None:
        self.through.append("greeted")

    def refused(self, connection: PeerConnection, refused: object, *, proven: bool) -> None:
        if proven:
            self.through.append("refused")

    def raft_frame(self, *_: object) -> None:
        self.through.append("raft")

    def requested(self, *_: object) -> None:
        self.through.append("request")

    def snapshot_offered(self, *_: object) -> None:
        self.through.append("snapshot")


def end(*, dialed: bool) -> tuple[PeerConnection, Watcher, Pipe]:
    owner, pipe = Watcher(SECRETS), Pipe()
    connection = PeerConnection(owner, Lane.BULK if dialed else None, "b" if dialed else "")
    connection.connection_made(pipe)  # type: ignore[arg-type]
    return connection, owner, pipe


def sent(pipe: Pipe) -> list[tuple[Any, ...]]:
    return [unpack_frame(body) for body in FrameDecoder().feed(bytes(pipe.written))]


def challenge_response(
    secrets: PeerSecrets, pipe: Pipe, rng: random.Random, *, dialed: bool
) -> list[bytes]:
    """Return the frames that a peer with these secrets sends in response to the challenge."""
    proof = Proof(secrets, dialed=dialed, channel=b"")
    frames = [proof.challenge()]
    for frame in sent(pipe):
        if frame[0] == framing.CHALLENGE:
            proof.on_challenge(frame)
    if proof.is_challenged:
        if not dialed:
            proof._secret = rng.choice(secrets.accepted)
        frames.append(proof.prove(rng.choice(inner())))
    return frames


@cache
def inner() -> tuple[bytes, ...]:
    """Return the frames that can follow a proof."""
    return (
        pack_frame(hello_frame(THEIRS, Lane.BULK)),
        pack_frame(hello_frame(THEIRS, Lane.ASK, "a" * 36)),
        pack_frame(refused_frame(RejectReason.REMOVED, "gone", THEIRS)),
        pack_frame((framing.REQUEST, 1, "write", ())),
    )


def stranger_case(rng: random.Random, *, dialed: bool) -> None:
    connection, owner, pipe = end(dialed=dialed)
    corpus = (
        *inner(),
        pack_frame(challenge_frame(rng.randbytes(32))),
        pack_frame((framing.PROOF, rng.randbytes(32), inner()[0][4:])),
        pack_frame((framing.PROOF, bytes(32), rng.randbytes(rng.randrange(1, 200)))),
        pack_frame((rng.choice((framing.CHALLENGE, framing.PROOF)), value(rng), value(rng))),
    )
    for _ in range(rng.randrange(1, 6)):
        dice = rng.random()
        if dice < 0.4:
            data = b"".join(challenge_response(GUESSES, pipe, rng, dialed=not dialed))
        elif dice < 0.6 and pipe.written:
            data = bytes(pipe.written)  # Reflection attack.
        else:
            data = rng.choice(corpus)
        if rng.random() < 0.4:
            data = mutate(rng, data, corpus)
        size = rng.choice((len(data) or 1, 1, 7, 64))
        for at in range(0, len(data), size):
            connection.data_received(data[at : at + size])
            assert len(connection._decoder._kept) <= framing.STRANGER_BYTES_MAX + 4 + 64
            if pipe.closed:
                break
        assert owner.through == [], "unauthenticated input was processed"
        assert connection.peer is None
        if pipe.closed:
            return


def listener_case(rng: random.Random) -> None:
    stranger_case(rng, dialed=False)


def dialler_case(rng: random.Random) -> None:
    stranger_case(rng, dialed=True)


TARGETS = [listener_case, dialler_case]


@pytest.mark.parametrize("case", TARGETS)
@in_every_tier
def test_unauthenticated_input_is_never_processed(case, cases: int) -> None:
    fuzz(case, cases)


def test_harness_accepts_a_peer_with_the_secret() -> None:
    """A harness that rejected every peer would pass the fuzz tests trivially."""
    dialler, their_owner, out = end(dialed=True)
    listener, our_owner, back = end(dialed=False)
    their_owner.hello = THEIRS
    for _ in range(3):
        for connection, pipe in ((listener, out), (dialler, back)):
            data = bytes(pipe.written)
            pipe.written.clear()
            with suppress(RemoteProtocolError):
                if data:
                    connection.data_received(data)
    assert (our_owner.through, their_owner.through) == (["greet", "greeted"], ["greet", "greeted"])
