"""Keeps plain values away from typer's conversion, whose import of pydantic takes a third of a short command.

Plain values are defaults, strings, choices, decimal numbers, paths, the results of an option's own parser,
and lists of those. Every other value still goes through typer, and so does every error.
"""

import re
from contextlib import suppress
from enum import Enum
from functools import partial
from operator import ge, gt, le, lt
from pathlib import Path
from typing import Any, Final, get_args, get_origin

import typer
from typer._param_types import coerce_cli_path

NEEDS_CONVERSION: Final = object()


class PlainValues:
    """A mixin for typer's commands and groups."""

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the options and arguments, which accept plain values without conversion."""
        parameters: list[Any] = super().get_params(ctx)  # type: ignore[misc]
        for parameter in parameters:
            parameter.process_value = partial(_process_value, parameter)
        return parameters


def _process_value(parameter: Any, context: Any, value: Any) -> Any:
    source = context.get_parameter_source(parameter.name)  # None while it prompts
    is_default = source is not None and source.name == "DEFAULT"
    plain = plain_value(parameter, value, is_default=is_default)
    if plain is NEEDS_CONVERSION:
        return type(parameter).process_value(parameter, context, value)
    return plain if parameter.callback is None else parameter.callback(context, parameter, plain)


def plain_value(parameter: Any, value: Any, *, is_default: bool) -> Any:
    """Return the result of typer's conversion if that is evident, and otherwise ``NEEDS_CONVERSION``."""
    kind = parameter.type_descriptor.validation_annotation
    info = parameter.type_descriptor.parameter_info
    if value is None and parameter.required:
        return NEEDS_CONVERSION
    if value is None or (is_default and type(value) is kind):
        return value
    if any(rule is not None for rule in (info.min_length, info.max_length, info.pattern)):
        return NEEDS_CONVERSION
    if get_origin(kind) is list and type(value) in (list, tuple) and value and not info.parser:
        items = [_plain_item(get_args(kind)[0], info, item) for item in value]
        return NEEDS_CONVERSION if NEEDS_CONVERSION in items else items
    return NEEDS_CONVERSION if get_origin(kind) else _plain_item(kind, info, value)


def _plain_item(kind: Any, info: Any, value: Any) -> Any:
    if type(value) is not str:
        return NEEDS_CONVERSION
    with suppress(typer.BadParameter, ValueError):  # typer repeats the conversion, and reports it
        if info.parser is not None:
            return NEEDS_CONVERSION if info.has_number_range else info.parser(value)
        if kind is str:
            return value
        if kind in (int, float) and re.fullmatch(r"[0-9]{1,15}(\.[0-9]+)?", value):
            return kind(value) if _is_in_range(kind(value), info) else NEEDS_CONVERSION
        if kind is Path and info.path_type is None:
            return coerce_cli_path(Path(value), info, path_type=Path)
        if isinstance(kind, type) and issubclass(kind, Enum):
            return next((choice for choice in kind if choice.value == value), NEEDS_CONVERSION)
    return NEEDS_CONVERSION


def _is_in_range(number: float, info: Any) -> bool:
    limits = ((ge, info.min), (le, info.max), (gt, info.gt), (lt, info.lt))
    return all(limit is None or holds(number, limit) for holds, limit in limits)
