"""Encrypts and decrypts archives as streams, in the age format (https://age-encryption.org/v1).

In age's terms, a *recipient* is a public key and an *identity* is a private key. All cryptography is
pyrage's. It is imported on first use, so that it does not slow down other commands.
"""

import io
import re
from collections.abc import Iterator, Sequence
from typing import IO, Final, NewType

from kvnode.common.text.decoding import decode_text, trim
from kvnode.errors import BadArchive

Recipient = NewType("Recipient", object)
Identity = NewType("Identity", object)

_STARTS: Final = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")
START_BYTES: Final = max(map(len, _STARTS))
"""The number of bytes that ``is_encrypted`` needs."""
_PRIVATE_KEY: Final = re.compile(r"AGE-SECRET-KEY-(PQ-)?1|PRIVATE KEY-----", re.IGNORECASE)


def is_encrypted(start: bytes) -> bool:
    """Return whether a file that begins with these bytes is an age file, binary or ASCII-armored."""
    return start.startswith(_STARTS)


def has_private_key(text: str) -> bool:
    """Return whether a string contains a private key, and so must not appear in a message."""
    return _PRIVATE_KEY.search(text) is not None


def parse_recipient(text: str) -> Recipient:
    """Parse an age or SSH public key.

    Raises:
        ValueError: The key is invalid. The message does not quote it, because it may be a secret.
    """
    import pyrage

    if has_private_key(text):
        raise ValueError("it is a private key; use the public key, which age-keygen -y prints")
    text = trim(text)
    kind = pyrage.ssh if text.startswith("ssh-") else pyrage.x25519
    try:
        return Recipient(kind.Recipient.from_str(text))
    except pyrage.RecipientError:
        raise ValueError(
            "expected one complete public key: age1… (X25519), ssh-ed25519 … or ssh-rsa …"
        ) from None


def parse_recipients(content: bytes) -> list[Recipient]:
    """Parse a file that has one public key per line.

    Raises:
        ValueError: A line is invalid, or the file has no key.
    """
    recipients = []
    for number, line in _key_lines(decode_text(content)):
        try:
            recipients.append(parse_recipient(line))
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from None
    if not recipients:
        raise ValueError("the file has no public key")
    return recipients


def parse_identities(content: bytes) -> list[Identity]:
    """Parse a file that has one age private key per line, or one SSH private key.

    Raises:
        ValueError: A key is invalid, or the file has none. The message does not quote the file.
    """
    import pyrage

    if is_encrypted(content):
        raise ValueError("the key file is itself encrypted; pipe age --decrypt into --identity -")
    lines = list(_key_lines(decode_text(content)))
    if not lines:
        raise ValueError("the file has no private key")
    if lines[0][1].startswith("-----BEGIN"):
        pem = "".join(f"{line}\n" for _, line in lines)
        try:
            return [Identity(pyrage.ssh.Identity.from_buffer(pem.encode()))]
        except pyrage.IdentityError:
            raise ValueError("expected an Ed25519 or RSA SSH key without a passphrase") from None
    identities = []
    for number, line in lines:
        if line.startswith(("age1", "ssh-")):
            raise ValueError(f"line {number}: it is a public key; decryption needs the private key")
        try:
            identities.append(Identity(pyrage.x25519.Identity.from_str(line)))
        except pyrage.IdentityError:
            raise ValueError(
                f"line {number}: expected one complete private key: AGE-SECRET-KEY-1…"
            ) from None
    return identities


def _key_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the lines that are neither empty nor comments, with their numbers."""
    for number, line in enumerate(map(trim, text.splitlines()), 1):
        if line and not line.startswith("#"):
            yield number, line


def encrypt(plain: IO[bytes], encrypted: IO[bytes], recipients: Sequence[Recipient]) -> None:
    """Encrypt the rest of a file, so that the private key of any one recipient decrypts it.

    Raises:
        OSError: A file cannot be read or written.
    """
    import pyrage

    relay = _Relay(plain, encrypted)
    try:
        pyrage.encrypt_io(relay, relay.output, list(recipients))
    except pyrage.EncryptError as error:  # it has only the message of the original exception
        if str(error).startswith("KeyboardInterrupt"):
            raise KeyboardInterrupt from None
        raise relay.failure or OSError(str(error)) from None
    relay.drain()


def decrypt(encrypted: IO[bytes], plain: IO[bytes], identities: Sequence[Identity]) -> None:
    """Decrypt the rest of a file. After an error, discard what was written to ``plain``.

    Raises:
        BadArchive: No identity matches, or the file is truncated or corrupt.
        OSError: A file cannot be read or written.
    """
    import pyrage

    relay = _Relay(encrypted, plain)
    try:
        pyrage.decrypt_io(relay, relay.output, list(identities))
    except (pyrage.DecryptError, OSError) as error:
        if relay.failure:
            raise relay.failure from None
        if "No matching keys" in str(error):
            raise BadArchive(
                "wrong key: the archive was not encrypted to any of the given private keys"
            ) from error
        raise BadArchive(f"the encrypted archive is truncated or corrupt ({error})") from error
    relay.drain()


class _Relay:
    """Feeds pyrage from one file, and moves its output to another before each read.

    pyrage ignores an error in its last write, so a full disk would truncate a backup unnoticed. It therefore
    writes only to a buffer in memory.
    """

    def __init__(self, source: IO[bytes], destination: IO[bytes]) -> None:
        self._source = source
        self._destination = destination
        self.output = io.BytesIO()
        self.failure: OSError | None = None
        """The error of one of the two files, which pyrage does not tell apart from its own."""

    def read(self, size: int) -> bytes:
        """Return the next bytes of the source."""
        try:
            if self.output.tell():
                self.drain()
            return self._source.read(size)
        except OSError as error:
            self.failure = error
            raise

    def drain(self) -> None:
        """Move the buffered output to the destination."""
        self._destination.write(self.output.getvalue())
        self._destination.flush()
        self.output.seek(0)
        self.output.truncate()
