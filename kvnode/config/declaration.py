"""How a setting is declared."""

from __future__ import annotations

import dataclasses
from typing import Any, Literal, NamedTuple

Kind = Literal["str", "int", "float", "bool", "list"]
Form = Literal[
    "text", "path", "host", "hosts", "address", "pair", "ttl", "uuid", "url", "whole", "cidr", "origin",
    "endpoint", "header",
]  # fmt: skip
Value = str | int | float | bool | tuple[str, ...]

KINDS: dict[object, Kind] = {
    str: "str",
    int: "int",
    float: "float",
    bool: "bool",
    tuple[str, ...]: "list",
}


class Setting(NamedTuple):
    """Everything known about one setting."""

    name: str
    kind: Kind
    default: Any
    help: str
    section: str
    unit: str
    """``bytes``, ``ms``, ``s`` or empty. A value may carry its own unit: ``64MiB``, ``1.5s``."""
    bounds: tuple[float, float] | None
    """Smallest and largest value allowed."""
    choices: tuple[str, ...]
    consul_flags: tuple[str, ...]
    """Consul's spellings without the dash, where they differ from kvnode's."""
    consul_json: tuple[str, ...]
    """Dotted paths of Consul's JSON members."""
    secret: bool
    """Its value appears in no error, no log line and no ``repr``."""
    form: Form
    """What a text, or each text of a list, is. ``host``: without a port; ``hosts``: several; ``address``:
    with or without a port; ``pair``: ``key:value``; ``ttl``: ``name:duration``; ``whole``: never split or
    trimmed; ``endpoint``: the start of a URL path; ``header``: ``Name:value``."""

    @property
    def flag(self) -> str:
        """The flag, such as ``--http-port``."""
        return "--" + self.name.replace("_", "-")

    @property
    def variable(self) -> str:
        """The environment variable, such as ``KVNODE_HTTP_PORT``."""
        return "KVNODE_" + self.name.upper()


def setting(
    default: Value,
    help: str,  # noqa: A002 - the word that every reader of a declaration expects
    *,
    section: str,
    unit: str = "",
    bounds: tuple[float, float] | None = None,
    choices: tuple[str, ...] = (),
    consul_flags: tuple[str, ...] = (),
    consul_json: tuple[str, ...] = (),
    secret: bool = False,
    form: Form = "text",
) -> Any:
    """Declare one setting; see ``Setting`` for the meaning of each argument."""
    meta = {
        "help": help,
        "section": section,
        "unit": unit,
        "bounds": bounds,
        "choices": choices,
        "consul_flags": consul_flags,
        "consul_json": consul_json,
        "secret": secret,
        "form": form,
    }
    return dataclasses.field(default=default, metadata=meta, repr=not secret)
