"""TOML, which has neither null nor binary values."""

from typing import Any

from kvnode.common.formats.trees import Tree
from kvnode.common.text.toml import parse_toml


def load(text: str) -> Tree:
    """Parse TOML, keeping floats as their literal text without digit separators.

    Raises:
        ValueError: The text is not valid TOML.
    """
    return parse_toml(text, parse_float=lambda literal: literal.replace("_", ""))


def dump(tree: Tree) -> str:
    """Write TOML. Null becomes an empty string.

    Raises:
        TypeError: A value is binary.
    """
    import tomli_w

    return tomli_w.dumps(_without_null(tree))


def _without_null(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_null(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [_without_null(inner) for inner in value]
    return "" if value is None else value
