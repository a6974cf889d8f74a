"""Derives the seed of random tests from the source, so that it changes with each commit."""

from __future__ import annotations

import functools
import hashlib
from pathlib import Path

ROOT = Path(__file__).parents[1]


@functools.cache
def source_base() -> int:
    """Return the first seed for the current source, a number of nine digits."""
    sha = hashlib.sha256()
    for folder in ("kvnode", "tests/simulation", "tests/linearizability"):
        for path in sorted((ROOT / folder).rglob("*.py")):
            sha.update(path.relative_to(ROOT).as_posix().encode() + b"\0")
            sha.update(path.read_bytes() + b"\0")
    return 10**8 + int.from_bytes(sha.digest()[:8], "big") % (9 * 10**8)
