"""Describes how the node's process was invoked, which determines some defaults."""

from __future__ import annotations

from typing import Final, NamedTuple


class Invocation(NamedTuple):
    """How the node's process was invoked."""

    as_consul: bool = False
    """Whether the program's name is ``consul``."""


AS_KVNODE: Final = Invocation()
