"""``GET /times``: the approximate commit times of indexes."""

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Final

from kvnode.common.gocompat.go_text import parse_uint
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import Parameter
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Group, Route, declare

INDEXES_MAX: Final = 1000
_INDEXES: Final = Parameter(
    "indexes", f"Up to {INDEXES_MAX:,} comma-separated indexes, such as 7,12."
)


def routes(changed_at: Callable[[int], float | None]) -> tuple[Route, ...]:
    """Return the ``/times`` route. ``changed_at`` returns the Unix time of an index, or None if unknown."""
    route = Route("GET", "/times", partial(_times, changed_at), (_INDEXES,), needs=no_permission)
    return declare([route], group=Group.OPERATIONS)


def _times(changed_at: Callable[[int], float | None], request: Request) -> Response:
    """Read the approximate commit times of indexes, as far as this node knows them."""
    indexes = (_INDEXES.text(request.options) or "").split(",")
    if len(indexes) > INDEXES_MAX:
        raise ApiError(400, f"at most {INDEXES_MAX} indexes are allowed per request")
    try:
        found = {index: changed_at(parse_uint(index)) for index in indexes}
    except ValueError:
        raise ApiError(400, "indexes must be numbers, such as indexes=7,12") from None
    return Response(200, JSON_TYPE, dump_json({
        index: datetime.fromtimestamp(time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        for index, time in found.items() if time is not None
    }))  # fmt: skip
