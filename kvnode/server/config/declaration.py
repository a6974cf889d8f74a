"""The ``setting`` function, which declares a field of ``Config``, and the metadata that it records."""

import dataclasses
from typing import Any, Literal, NamedTuple

Kind = Literal["str", "int", "float", "bool", "list"]
StringFormat = Literal[
    "text", "path", "host", "hosts", "address", "pair", "ttl", "uuid", "url", "whole", "cidr", "origin",
    "endpoint", "header", "authority",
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
    """The declaration of one setting."""

    name: str
    kind: Kind
    default: Any
    help: str
    section: str
    bounds: tuple[float, float] | None = None
    """The minimum and maximum value."""
    choices: tuple[str, ...] = ()
    consul_flags: tuple[str, ...] = ()
    """Consul's flag names without the dash, where they differ from kvnode's."""
    consul_json: tuple[str, ...] = ()
    """The dotted paths of the equivalent keys in a Consul configuration file."""
    secret: bool = False
    """Whether the value is kept out of errors, logs and ``repr``."""
    form: StringFormat = "text"
    """The format of a string, or of each string in a list.

    ``host``: a host without a port; ``hosts``: several hosts; ``address``: a host with an optional
    port; ``pair``: ``key:value``; ``ttl``: ``name:duration``; ``whole``: never split or trimmed;
    ``endpoint``: a URL path prefix; ``header``: ``Name:value``; ``authority``: an address or ``*``.
    """

    @property
    def unit(self) -> str:
        """``bytes``, ``ms``, ``s`` or empty. A value may carry its own unit: ``64MiB``, ``1.5s``."""
        *before, last = self.name.removesuffix("_max").split("_")
        return last if last in ("bytes", "ms", "s") and "per" not in before else ""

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
    text: str,
    *,
    section: str,
    bounds: tuple[float, float] | None = None,
    choices: tuple[str, ...] = (),
    consul_flags: tuple[str, ...] = (),
    consul_json: tuple[str, ...] = (),
    secret: bool = False,
    form: StringFormat = "text",
) -> Any:
    """Declare one setting with its help text. The keyword arguments are fields of ``Setting``."""
    metadata = {
        "help": text,
        "section": section,
        "bounds": bounds,
        "choices": choices,
        "consul_flags": consul_flags,
        "consul_json": consul_json,
        "secret": secret,
        "form": form,
    }
    return dataclasses.field(default=default, metadata=metadata, repr=not secret)
