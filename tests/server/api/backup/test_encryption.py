"""Key files, and streams in the age format."""

import errno
import io
import random
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive import open_container
from kvnode.server.api.backup.encryption import (
    decrypt,
    encrypt,
    parse_identities,
    parse_recipient,
    parse_recipients,
)
from tests.support.age import KeyFile, key_file

CHUNK = 64 << 10
"""The size of the chunks that age authenticates separately. Each gets a tag of 16 bytes."""
CONTENT = random.Random(1).randbytes(2 * CHUNK + 100)


@pytest.fixture
def key(tmp_path: Path) -> KeyFile:
    return key_file(tmp_path)


def encrypted(content: bytes, recipients: bytes) -> bytes:
    encrypt(io.BytesIO(content), output := io.BytesIO(), parse_recipients(recipients))
    return output.getvalue()


def decrypted(content: bytes, identities: bytes) -> bytes:
    decrypt(io.BytesIO(content), output := io.BytesIO(), parse_identities(identities))
    return output.getvalue()


@pytest.mark.parametrize("size", [0, 1, CHUNK, len(CONTENT)])
def test_each_recipient_decrypts_the_file(key: KeyFile, size: int) -> None:
    ssh = Ed25519PrivateKey.generate()
    public = ssh.public_key().public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    )
    private = ssh.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.OpenSSH,
        serialization.NoEncryption(),
    )
    file = encrypted(CONTENT[:size], key.public.encode() + b"\n" + public + b" ana@laptop\n")
    for identity in (key.private.encode(), private, private.replace(b"\n", b"\r\n")):
        assert decrypted(file, identity) == CONTENT[:size]


def test_any_key_of_a_file_may_match(key: KeyFile, tmp_path: Path) -> None:
    other = key_file(tmp_path, "other.txt")
    file = key.encrypt(b"content")
    assert decrypted(file, f"{other.private}\n{key.private}".encode()) == b"content"
    with pytest.raises(BadArchive, match="wrong key"):
        decrypted(file, other.private.encode())


def test_truncated_or_altered_file_is_rejected(key: KeyFile) -> None:
    file = key.encrypt(CONTENT)
    payload = len(file) - len(CONTENT) - 3 * 16
    ends = (22, 60, payload - 1, payload, payload + 5, payload + CHUNK + 16, len(file) - 1)
    altered = file[:-50] + bytes([file[-50] ^ 1]) + file[-49:]
    for content in (*(file[:end] for end in ends), altered, file + b"\n"):
        with pytest.raises(BadArchive, match="truncated or corrupt"):
            decrypted(content, key.private.encode())


class FullDisk(io.BytesIO):
    """A file that fails once it would exceed a size."""

    def __init__(self, size_max: int, error: BaseException) -> None:
        super().__init__()
        self.size_max, self.error = size_max, error

    def write(self, data: bytes) -> int:  # type: ignore[override]
        if self.tell() + len(data) > self.size_max:
            raise self.error
        return super().write(data)


@pytest.mark.parametrize("size_max", [0, CHUNK, len(CONTENT) - 1])
@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()])
def test_failed_write_is_raised_even_if_it_is_the_last(
    key: KeyFile, size_max: int, error: BaseException
) -> None:
    """The library by itself would return normally after its last write failed."""
    with pytest.raises(type(error)) as raised:
        decrypt(
            io.BytesIO(key.encrypt(CONTENT)),
            FullDisk(size_max, error),
            parse_identities(key.private.encode()),
        )
    assert raised.value.args == error.args
    header = 1000  # more than any header, and much less than the last chunk's 4,000 bytes
    with pytest.raises(type(error)) as raised:
        encrypt(
            io.BytesIO(CONTENT + bytes(4000)),
            FullDisk(size_max + header, error),
            [parse_recipient(key.public)],
        )
    assert raised.value.args == error.args


def test_streams_are_not_buffered_in_memory(key: KeyFile, tmp_path: Path) -> None:
    size = 8 << 20
    recipients, identities = [parse_recipient(key.public)], parse_identities(key.private.encode())
    with (tmp_path / "plain").open("w+b") as plain, (tmp_path / "age").open("w+b") as file:
        plain.truncate(size)
        tracemalloc.start()
        try:
            encrypt(plain, file, recipients)
            file.seek(0)
            decrypt(file, plain, identities)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert plain.tell() == 2 * size
    assert peak < size / 8


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.replace("\n", "\r\n").encode("utf-16"),
        lambda text: text.replace("\n", " \n\n\t").encode(),
        lambda text: text.rstrip().encode(),
    ],
)
def test_key_files_from_other_editors_are_read(key: KeyFile, save: Callable[[str], bytes]) -> None:
    file = encrypted(b"content", save(f"# Ana\n{key.public}\n"))
    assert decrypted(file, save(Path(key.file).read_text())) == b"content"


def test_invalid_key_files_are_explained_but_not_quoted(key: KeyFile) -> None:
    for parse, content, message in (
        (parse_recipients, "# nobody\n", "has no public key"),
        (parse_recipients, Path(key.file).read_text(), "line 3: it is a private key"),
        (parse_recipients, f"{key.public}\n{key.public[:-1]}", "line 2: expected one complete"),
        (parse_recipients, f"{key.public},{key.public}", "line 1: expected one complete"),
        (parse_identities, "", "has no private key"),
        (parse_identities, key.public, "line 1: it is a public key"),
        (parse_identities, f"\n{key.private[:-1]}", "line 2: expected one complete"),
        (parse_identities, "-----BEGIN OPENSSH PRIVATE KEY-----\n", "without a passphrase"),
        (parse_identities, "age-encryption.org/v1\n", "itself encrypted"),
    ):
        with pytest.raises(ValueError, match=message) as raised:
            parse(content.encode())
        assert key.private[16:30] not in str(raised.value)


def test_node_explains_an_encrypted_upload(key: KeyFile) -> None:
    with pytest.raises(BadArchive, match="gzip: invalid header; the archive is encrypted with age"):
        open_container(io.BytesIO(key.encrypt(b"")), io.BytesIO(), 100, lambda _size: None)
