"""How this kvnode was built."""

from __future__ import annotations

from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path


def is_compiled() -> bool:
    """Whether the hot modules are compiled, as in a release, or interpreted, as in a checkout.

    It looks for the file and does not import it: ``kvnode version`` should answer at once.
    """
    core = Path(__file__).with_name("raft") / "core"
    return any(core.with_suffix(suffix).exists() for suffix in EXTENSION_SUFFIXES)
