"""Keeps plain values away from typer's conversion, whose import of pydantic takes a third of a short command.

Most command lines have only defaults, strings and choices. Every other value still goes through typer, and so
does every error.
"""

from enum import Enum
from functools import partial
from typing import Any, Final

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
    if any(
        rule is not None for rule in (info.parser, info.min_length, info.max_length, info.pattern)
    ):
        return NEEDS_CONVERSION
    if kind is str and type(value) is str:
        return value
    if isinstance(kind, type) and issubclass(kind, Enum):
        return next((choice for choice in kind if choice.value == value), NEEDS_CONVERSION)
    return NEEDS_CONVERSION
