"""Mutual authentication with the peer secret, before either end reveals its identity. No I/O.

    dialer                                  listener
    CHALLENGE  magic, version, nonce d  →
                                        ←   CHALLENGE  magic, version, nonce l
    PROOF  mac("dialler"), HELLO        →   verified before HELLO is parsed
                                        ←   PROOF  mac("listener"), HELLO or REFUSED

The MAC is HMAC-SHA256, keyed with the secret, over the sender's role, both nonces, the TLS channel
binding (``tls-unique``, empty without TLS) and the wrapped frame. A ``HELLO`` includes the cluster, the
node, the lane and the expected peer. A proof therefore cannot be replayed on another connection or
reflected to its sender, and with TLS it cannot be relayed either. Each part is length-prefixed, so the
encoding is unambiguous.

The dialer proves first, so an attacker cannot obtain a proof from a listener for offline guessing.

Secrets are read from a file, one per line. The first is used for proofs and all are accepted; the
listener responds with the one that the dialer used. The line ``allow-none`` stands for no secret, which
lets a cluster enable or disable the secret one node at a time (``docs/operations/tls.md``). As the only
line, it leaves the port open on purpose.

A byte-order mark and quotes are not part of a secret.

Without TLS the secret protects only the handshake. An attacker who can modify packets can still alter
later frames.
"""

import hmac
import secrets as system
from enum import StrEnum
from typing import Any, Final, NamedTuple

from kvnode.common.text.decoding import BYTE_ORDER_MARK, trim
from kvnode.errors import RemoteProtocolError, SettingError
from kvnode.server.replication.transport import framing

ALLOW_NONE: Final = "allow-none"
SECRET_CHARS_MIN: Final = 16
SECRET_CHARS_MAX: Final = 1024
SECRETS_MAX: Final = 16
"""Maximum number of secrets. The limit exists because every proof is checked against all of them."""
NONCE_BYTES: Final = 32
MAC_BYTES: Final = 32
VERSION: Final = 1
_MAGIC: Final = "kvnode secret"
_CONTEXT: Final = b"kvnode peer secret v1"
NO_PROOF: Final = (
    "the peer did not prove the peer secret: give it the cluster's --peer-secret-file, "
    "or KVNODE_PEER_SECRET"
)
NO_SECRET_HERE: Final = (
    "this node has no peer secret: give it the cluster's --peer-secret-file, or KVNODE_PEER_SECRET"
)
WRONG_SECRET: Final = (
    "the peer secrets differ: --peer-secret-file must contain the other node's first secret"
)
BODY_BYTES_MAX: Final = framing.HELLO_BYTES_MAX


class SecretUse(StrEnum):
    """The steps by which a node introduces a peer secret, in order."""

    NONE = "none"
    ACCEPTED = "accepted"
    PRESENTED = "presented"
    REQUIRED = "required"


class PeerSecrets(NamedTuple):
    """The secret that a node authenticates with, and the secrets that it accepts."""

    proving: bytes | None = None
    """None if this node sends its ``Hello`` without a proof."""
    accepted: tuple[bytes, ...] = ()
    none_accepted: bool = True
    """Whether a peer without a proof is accepted."""

    @property
    def use(self) -> SecretUse:
        """How far this node has introduced the secret."""
        if self.proving is None:
            return SecretUse.ACCEPTED if self.accepted else SecretUse.NONE
        return SecretUse.PRESENTED if self.none_accepted else SecretUse.REQUIRED

    def __repr__(self) -> str:
        """Show only the number of secrets, never their values."""
        return f"Secrets({len(self.accepted)} accepted, none_accepted={self.none_accepted})"


def parse_secrets(text: str, where: str) -> PeerSecrets:
    """Parse secrets, one per line. Empty lines and lines that start with ``#`` are skipped.

    Raises:
        SettingError: There is no secret, there are too many, or one has an invalid length. The message
            never contains a secret.
    """
    lines = [line.removeprefix(BYTE_ORDER_MARK).strip() for line in text.splitlines()]
    lines = [line for line in lines if line and not line.startswith("#")]
    lines = [ALLOW_NONE if trim(line) == ALLOW_NONE else line for line in lines]
    if not lines:
        raise SettingError(f"{where}: no secret found; create one with `kvnode tls secret`")
    if len(lines) > SECRETS_MAX:
        raise SettingError(f"{where}: {len(lines)} secrets, at most {SECRETS_MAX} are accepted")
    for number, line in enumerate(lines, 1):
        if line != ALLOW_NONE and not SECRET_CHARS_MIN <= len(line) <= SECRET_CHARS_MAX:
            raise SettingError(
                f"{where}: secret {number} has {len(line)} characters; "
                f"{SECRET_CHARS_MIN} to {SECRET_CHARS_MAX} are needed"
            )
    return PeerSecrets(
        proving=None if lines[0] == ALLOW_NONE else trim(lines[0]).encode(),
        accepted=tuple(trim(line).encode() for line in lines if line != ALLOW_NONE),
        none_accepted=ALLOW_NONE in lines,
    )


def challenge_frame(nonce: bytes) -> tuple[Any, ...]:
    """Return the ``CHALLENGE`` frame that requests a proof from the peer."""
    return (framing.CHALLENGE, _MAGIC, VERSION, nonce)


def parse_challenge(frame: tuple[Any, ...]) -> bytes:
    """Return the peer's nonce from a ``CHALLENGE`` frame.

    Raises:
        RemoteProtocolError: The frame is malformed or has an unsupported version.
    """
    if len(frame) < 4 or frame[0] != framing.CHALLENGE or frame[1] != _MAGIC:
        raise RemoteProtocolError("not a challenge for the peer secret")
    _, _, version, nonce = frame[:4]
    if version != VERSION:
        raise RemoteProtocolError(
            f"peer secret version {version!r:.20}, this build supports {VERSION}"
        )
    if type(nonce) is not bytes or len(nonce) != NONCE_BYTES:
        raise RemoteProtocolError("the challenge has an invalid nonce")
    return nonce


def parse_proof(frame: tuple[Any, ...]) -> tuple[bytes, bytes]:
    """Return the MAC and the wrapped frame body from a ``PROOF`` frame.

    Raises:
        RemoteProtocolError: The frame is malformed.
    """
    if len(frame) != 3 or frame[0] != framing.PROOF:
        raise RemoteProtocolError("not a proof of the peer secret")
    _, mac, body = frame
    if type(mac) is not bytes or len(mac) != MAC_BYTES:
        raise RemoteProtocolError("the proof has an invalid MAC")
    if type(body) is not bytes or not 0 < len(body) <= BODY_BYTES_MAX:
        raise RemoteProtocolError("the proof does not wrap a frame")
    return mac, body


class Proof:
    """The cryptography of one exchange: holds the nonces, creates this end's proof and checks the
    peer's.
    """

    __slots__ = ("_channel", "_dialed", "_nonce", "_secret", "_secrets", "_theirs")

    def __init__(self, secrets: PeerSecrets, *, dialed: bool, channel: bytes) -> None:
        """Generate this end's nonce.

        Args:
            secrets: The current secrets. A later reload does not affect this exchange.
            dialed: Whether this end is the dialer.
            channel: The TLS channel binding; empty without TLS.
        """
        self._secrets = secrets
        self._dialed = dialed
        self._channel = channel
        self._nonce = system.token_bytes(NONCE_BYTES)
        self._theirs: bytes | None = None
        self._secret = secrets.proving if dialed else None
        """The secret for this end's proof. A listener uses the one that matched the dialer's proof."""

    def challenge(self) -> bytes:
        """Return this end's packed ``CHALLENGE`` frame."""
        return framing.pack_frame(challenge_frame(self._nonce))

    def on_challenge(self, frame: tuple[Any, ...]) -> None:
        """Store the peer's nonce.

        Raises:
            RemoteProtocolError: The challenge is malformed, is repeated, or reflects this end's nonce.
        """
        nonce = parse_challenge(frame)
        if self._theirs is not None:
            raise RemoteProtocolError("a second challenge")
        if hmac.compare_digest(nonce, self._nonce):
            raise RemoteProtocolError("our own nonce came back as a challenge")
        self._theirs = nonce

    def prove(self, frame: bytes) -> bytes:
        """Wrap a packed frame in a packed ``PROOF`` frame."""
        assert self._secret is not None, "no secret has been selected"
        body = frame[framing.HEADER_BYTES :]
        mac = self._mac(self._secret, self._dialed, body)
        return framing.pack_frame((framing.PROOF, mac, body), framing.STRANGER_BYTES_MAX)

    def check(self, frame: tuple[Any, ...]) -> bytes | None:
        """Verify the peer's proof and return the wrapped frame body, or None if the MAC is wrong.

        Raises:
            RemoteProtocolError: The proof is malformed or arrived before the peer's challenge.
        """
        mac, body = parse_proof(frame)
        if self._theirs is None:
            raise RemoteProtocolError("a proof before its challenge")
        allowed = (self._secret or b"",) if self._dialed else self._secrets.accepted
        found = None
        # Always check every secret, so that timing does not reveal which one matched.
        for secret in allowed:
            if hmac.compare_digest(mac, self._mac(secret, not self._dialed, body)):
                found = secret
        if found is None:
            return None
        self._secret = found
        return body

    @property
    def is_challenged(self) -> bool:
        """Whether the peer's nonce has been received."""
        return self._theirs is not None

    def _mac(self, secret: bytes, dialed: bool, body: bytes) -> bytes:
        assert self._theirs is not None, "both nonces must be known before any proof"
        nonces = (self._nonce, self._theirs) if self._dialed else (self._theirs, self._nonce)
        role = b"dialler" if dialed else b"listener"
        parts = (_CONTEXT, role, *nonces, self._channel, body)
        message = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
        return hmac.digest(secret, message, "sha256")


class SecretNotProven(Exception):
    """The peer did not prove the peer secret, or it sent a challenge to a node that has no secret."""


class SecretExchange:
    """The state of one end of the challenge-response exchange; the module docstring shows the sequence."""

    def __init__(self, secrets: PeerSecrets, *, dialed: bool, channel: bytes) -> None:
        """Create the exchange. The arguments are those of ``Proof``."""
        self._secrets = secrets
        self._dialed = dialed
        self._channel = channel
        self._proof: Proof | None = None
        self._proven = False
        """The peer has proved that it knows the secret."""

    @property
    def is_satisfied(self) -> bool:
        """Whether the peer has proved the secret or was not asked to."""
        return self._proven or self._proof is None

    def challenge(self) -> bytes | None:
        """Return a dialer's packed challenge, or None if it has no secret and sends ``HELLO`` directly."""
        return None if self._secrets.proving is None else self._begin().challenge()

    def on_challenge(self, frame: tuple[Any, ...]) -> bytes | None:
        """Handle the peer's challenge. Return a listener's own challenge, or None on a dialer.

        A dialer sends its ``HELLO`` next.

        Raises:
            SecretNotProven: This node has no secret.
            RemoteProtocolError: The challenge is malformed or unexpected.
        """
        if self._dialed:
            if self._proof is None:
                raise RemoteProtocolError("unexpected challenge for the peer secret")
            self._proof.on_challenge(frame)
            return None
        if self._proof is not None:
            raise RemoteProtocolError("a second challenge")
        if not self._secrets.accepted:
            raise SecretNotProven(NO_SECRET_HERE)
        proof = self._begin()
        proof.on_challenge(frame)
        return proof.challenge()

    def verify(self, frame: tuple[Any, ...]) -> tuple[Any, ...]:
        """Verify a handshake frame and return the ``HELLO`` or ``REFUSED``, unwrapped from its proof.

        Raises:
            SecretNotProven: A required proof is missing or wrong.
            RemoteProtocolError: The frame is malformed or unexpected.
        """
        if frame[0] == framing.PROOF:
            if self._proof is None:
                raise RemoteProtocolError("unexpected proof of the peer secret")
            body = self._proof.check(frame)
            if body is None:
                raise SecretNotProven(WRONG_SECRET)
            self._proven = True
            return framing.unpack_hello_frame(body)
        if self._dialed and self._proof is not None and frame[0] != framing.REFUSED:
            raise SecretNotProven("the peer sent HELLO without a proof of the peer secret")
        if not self._dialed and not self._secrets.none_accepted:
            raise SecretNotProven(NO_PROOF)
        return frame

    def wrap_in_proof(self, frame: bytes) -> bytes:
        """Wrap a packed ``HELLO`` or ``REFUSED`` frame in a proof, if the peer expects one."""
        proof = self._proof
        if proof is None:
            return frame
        expects_proof = proof.is_challenged and not self._proven if self._dialed else self._proven
        return proof.prove(frame) if expects_proof else frame

    def _begin(self) -> Proof:
        self._proof = Proof(self._secrets, dialed=self._dialed, channel=self._channel)
        return self._proof
