"""Parameter declarations, which parse their values and generate ``/openapi.json`` and the route reference.

This module has the parameters that several routes share. Those of keys are in ``key_parameters``, and the
others are in their route's module.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol, final

from kvnode.common.gocompat.go_text import FALSE, INT64_MAX, parse_duration_ns, parse_uint, quote
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.query_string import encode_query

TEXT: Final = {"type": "string"}
FLAG: Final = {"type": "boolean", "enum": [True]}
"""A parameter that takes effect by its presence, even with the value false."""
BOOLEAN: Final = {"type": "boolean"}
"""A parameter that the value false turns off; see ``Parameter.is_on``."""
INTEGER: Final = {"type": "integer"}
NUMBER: Final = {"type": "integer", "minimum": 0}


class Query(Protocol):
    """A parsed query string, such as ``QueryOptions``."""

    @property
    def values(self) -> dict[str, list[str]]:
        """The values of each parameter."""


class Parameter:
    """A query parameter or request header that a route accepts."""

    def __init__(
        self, name: str, description: str, schema: Mapping[str, Any] = TEXT, where: str = "query",
        *, excludes: str = "", selects: bool | None = None,
    ) -> None:  # fmt: skip
        """``excludes`` names the parameters that conflict with this one, separated by spaces.

        ``selects`` is whether it narrows the keys that a request covers. KV parameters must declare that.
        """
        self.name: Final = name
        self.description: Final = description
        self.schema: Final = schema
        self.where: Final = where
        self.excludes: Final = excludes.split()
        self.selects: Final = selects

    def is_given(self, options: Query) -> bool:
        """Whether the parameter is present, with any value."""
        return self.name in options.values

    def is_on(self, options: Query) -> bool:
        """Whether the parameter is present, with a value other than false."""
        value = self.text(options)
        return value is not None and value not in FALSE

    def text(self, options: Query) -> str | None:
        """Return the first value, or None if the parameter is absent."""
        values = options.values.get(self.name)
        return values[0] if values else None

    def raw(self, options: Query) -> bytes | None:
        """Like ``text``, but return the client's bytes."""
        value = self.text(options)
        return None if value is None else value.encode("utf-8", "surrogateescape")

    def describe(self) -> dict[str, Any]:
        """Return the OpenAPI parameter object."""
        described = {
            "name": self.name,
            "in": self.where,
            "required": False,
            "description": self.description,
            "schema": self.schema,
        }
        return described | ({"allowEmptyValue": True} if self.schema in (FLAG, BOOLEAN) else {})


@final
class Number(Parameter):
    """A query parameter whose value is an integer, or a duration in nanoseconds."""

    def __init__(
        self, name: str, description: str, schema: Mapping[str, Any] = NUMBER,
        *, convert: Callable[[str], int] = parse_uint, limits: tuple[int, int] | None = None,
        if_empty: int | None = None, status: int = 400, error: str = "Invalid {name}: {reason}",
        excludes: str = "", selects: bool | None = None,
    ) -> None:  # fmt: skip
        """Declare a number.

        Args:
            name: The name in the query string.
            description: The text for the route reference.
            schema: The OpenAPI schema.
            convert: Converts the value, or raises ``ValueError`` with the reason.
            limits: The minimum and the maximum.
            if_empty: The number that an empty value stands for. By default an empty value is invalid.
            status: The status for an invalid value.
            error: The message for an invalid value. It may use ``{name}``, ``{value}`` and ``{reason}``.
            excludes: See ``Parameter``.
            selects: See ``Parameter``.
        """
        super().__init__(name, description, schema, excludes=excludes, selects=selects)
        self._convert: Final = convert
        self._limits: Final = limits
        self._if_empty: Final = if_empty
        self._status: Final = status
        self._error: Final = error

    def parse(self, options: Query) -> int | None:
        """Return the number, or None if the parameter is absent. Raises ``ApiError`` if it is invalid."""
        value, limits = self.text(options), self._limits
        if value is None:
            return None
        if not value and self._if_empty is not None:
            return self._if_empty
        try:
            number = self._convert(value)
        except ValueError as error:
            raise self._invalid(value, str(error)) from error
        if limits is not None and not limits[0] <= number <= limits[1]:
            raise self._invalid(value, "value out of range")
        return number

    def _invalid(self, value: str, reason: str) -> ApiError:
        message = self._error.format(name=self.name, value=quote(value), reason=reason)
        return ApiError(self._status, message)


def decimal(pattern: str) -> Callable[[str], int]:
    """Return a ``convert`` function for the decimal integers that match a regular expression."""

    def convert(value: str) -> int:
        if not re.fullmatch(pattern, value):
            raise ValueError("invalid syntax")
        return int(value)

    return convert


def consul_number(
    name: str, description: str, *, excludes: str = "", selects: bool | None = None
) -> Number:
    """Declare an unsigned 64-bit integer. An invalid value gets 500 and Go's message, as in Consul."""
    return Number(
        name, description, status=500, error="{reason}", excludes=excludes, selects=selects
    )


def own_number(name: str, description: str) -> Number:
    """Declare an integer from 0 to 2^63-1 for one of kvnode's own routes."""
    digits, error = decimal("[0-9]{1,19}"), f"{name} must be an integer from 0 to {INT64_MAX}"
    return Number(name, description, convert=digits, limits=(0, INT64_MAX), error=error)


def _read_option(name: str, description: str, convert: Callable[[str], int], error: str) -> Number:
    """Declare an option of Consul's reads. An empty value selects the default."""
    return Number(name, description, TEXT, convert=convert, if_empty=0, error=error)


def selector_names(parameters: tuple[Parameter, ...]) -> frozenset[str]:
    """Return the names of the query parameters that select. Raises ``TypeError`` if one does not say."""
    for parameter in parameters:
        if parameter.where == "query" and parameter.selects is None:
            raise TypeError(
                f"parameter {parameter.name} must declare selects=True or selects=False"
            )
    return frozenset([parameter.name for parameter in parameters if parameter.selects])


def reject_conflicts(options: Query, parameters: tuple[Parameter, ...]) -> None:
    """Raise an ``ApiError`` if a request has one of the parameters and another that it excludes."""
    values = options.values
    for parameter in parameters:
        if parameter.name in values and any(name in values for name in parameter.excludes):
            raise conflicting_flags(options)


def conflicting_flags(options: Query) -> ApiError:
    """Return the error for parameters that cannot be combined. Consul ends it with a newline."""
    return ApiError(400, f"Conflicting flags: {encode_query(options.values)}\n")


PRETTY: Final = Parameter("pretty", "Indent the JSON response.", FLAG)
DC: Final = Parameter("dc", "The datacenter. Only the node's own is accepted.", selects=False)
"""The runner rejects any other datacenter on routes that declare this parameter."""
CONSISTENT: Final = Parameter(
    "consistent",
    "Confirm leadership with a quorum first. This is the default unless `read_mode` is `lease`.",
    FLAG,
)
STALE: Final = Parameter(
    "stale", "Read this node's local state, which may be stale. Works without a leader.", FLAG
)
MAX_STALE: Final = _read_option(
    "max_stale",
    "Allow a stale read if the last contact with the leader is within this duration, such as 10s.",
    parse_duration_ns,
    "Invalid max_stale value {value}",
)
READING: Final = (CONSISTENT, STALE, MAX_STALE, PRETTY, DC)
"""The parameters of every data read."""
WRITING: Final = (PRETTY, DC)
"""The parameters of most writes."""
WAIT: Final = _read_option(
    "wait",
    "Timeout of a blocking query, such as 30s. The default is 5m and the maximum is 10m.",
    parse_duration_ns,
    "Invalid wait time",
)
INDEX: Final = _read_option(
    "index",
    "Blocking query: wait until X-Consul-Index exceeds this value.",
    parse_uint,
    "Invalid index",
)
BLOCKING: Final = (INDEX, WAIT, *READING)
"""The parameters of a read that supports blocking queries."""
FILTER: Final = Parameter("filter", "Return only items that match this Consul filter expression.")
HASH: Final = Parameter(
    "hash", "Blocking query: wait until the service's ContentHash differs from this."
)
IDEMPOTENCY_KEY: Final = Parameter(
    "Idempotency-Key",
    "A unique string. A retry with the same key returns the first result and does not write again. "
    "A different request with the same key gets 422.",
    {"type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!-~][ -~]*$"},
    "header",
)
"""The runner implements this header for the routes that declare it."""
CONDITIONAL_HEADERS: Final = (
    Parameter(
        "If-None-Match", "`*`: write only if the key is missing, otherwise 412.", TEXT, "header"
    ),
    Parameter("If-Match", "`*`: write only if the key exists, otherwise 412.", TEXT, "header"),
)
"""A write that does not declare these headers rejects them."""
