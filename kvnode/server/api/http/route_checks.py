"""Makes a route depend on a state of the node that can change while it runs."""

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any

from kvnode.server.api.http.openapi import summary_of
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.router import HandlerResult, Route


def with_check(route: Route, check: Callable[[], object]) -> Route:
    """Return a route that calls ``check`` before its handler. An error of ``check`` becomes the response."""
    handler: Any = route.handler

    def handle(request: Request) -> HandlerResult:
        check()
        return route.handler(request)

    async def handle_in_task(request: Request) -> Any:
        check()
        return await handler(request)

    # The router lets only a coroutine function stream its response.
    wrapper = handle_in_task if iscoroutinefunction(handler) else handle
    return route._replace(handler=wrapper, summary=summary_of(route))
