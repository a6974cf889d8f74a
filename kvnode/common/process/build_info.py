"""Information about how this installation was built."""

import sys
from functools import cache
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path


def is_compiled() -> bool:
    """Return whether the hot modules are compiled, as in a release, or interpreted, as in a checkout.

    This checks for the extension file instead of importing it, so that ``kvnode version`` stays fast.
    """
    core = Path(__file__).parents[2] / "server/core/raft/core"
    return any(core.with_suffix(suffix).exists() for suffix in EXTENSION_SUFFIXES)


@cache
def build_id() -> str:
    """Return the ID that distinguishes images of the same version, or an empty string outside an image."""
    try:
        return Path(sys.prefix, "kvnode-build-id").read_text().strip()
    except OSError:
        return ""
