"""Keys for encrypted archives, and the reference implementation of age."""

import shutil
from pathlib import Path
from typing import NamedTuple

import pyrage
import pytest


class KeyFile(NamedTuple):
    """A key pair, and the path of the file with its private key."""

    file: str
    public: str
    private: str

    def encrypt(self, content: bytes) -> bytes:
        recipient = pyrage.x25519.Recipient.from_str(self.public)
        encrypted: bytes = pyrage.encrypt(content, [recipient])
        return encrypted


def key_file(folder: Path, name: str = "key.txt") -> KeyFile:
    """Create a key file in the format of ``age-keygen``."""
    identity = pyrage.x25519.Identity.generate()
    public = str(identity.to_public())
    text = f"# created: 2026-01-01T00:00:00Z\n# public key: {public}\n{identity}\n"
    (folder / name).write_text(text)
    return KeyFile(str(folder / name), public, str(identity))


def find_age() -> str:
    """Return the ``age`` executable, or skip the test if it is not installed."""
    return shutil.which("age") or pytest.skip("age was not found: run make system-packages")
