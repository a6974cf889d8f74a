"""Parameter declarations, from which ``/openapi.json`` and the route reference are generated.

This module has the parameters that several routes share. The others are in their route's module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

TEXT: Final = {"type": "string"}
FLAG: Final = {"type": "boolean"}
"""A parameter that takes effect by its presence and needs no value."""
INTEGER: Final = {"type": "integer"}
NUMBER: Final = {"type": "integer", "minimum": 0}


class Parameter(NamedTuple):
    """A query parameter or request header that a route accepts."""

    name: str
    description: str
    schema: Mapping[str, Any] = TEXT
    where: str = "query"

    def describe(self) -> dict[str, Any]:
        """Return the OpenAPI parameter object."""
        described = {
            "name": self.name,
            "in": self.where,
            "required": False,
            "description": self.description,
            "schema": self.schema,
        }
        return described | ({"allowEmptyValue": True} if self.schema is FLAG else {})


PRETTY: Final = Parameter("pretty", "Indent the JSON response.", FLAG)
DC: Final = Parameter("dc", "The datacenter. Only the node's own is accepted.")
"""The runner rejects any other datacenter on routes that declare this parameter."""
CONSISTENT: Final = Parameter(
    "consistent",
    "Confirm leadership with a quorum first. This is the default unless `read_mode` is `lease`.",
    FLAG,
)
STALE: Final = Parameter(
    "stale", "Read this node's local state, which may be stale. Works without a leader.", FLAG
)
MAX_STALE: Final = Parameter(
    "max_stale",
    "Allow a stale read if the last contact with the leader is within this duration, such as 10s.",
)
READING: Final = (CONSISTENT, STALE, MAX_STALE, PRETTY, DC)
"""The parameters of every data read."""
WAIT: Final = Parameter(
    "wait", "Timeout of a blocking query, such as 30s. The default is 5m and the maximum is 10m."
)
BLOCKING: Final = (
    Parameter("index", "Blocking query: wait until X-Consul-Index exceeds this value."),
    WAIT,
    *READING,
)
"""The parameters of a read that supports blocking queries."""
FILTER: Final = Parameter("filter", "Return only items that match this Consul filter expression.")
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
