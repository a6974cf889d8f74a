"""``/v1/session/creators``: the only route that reveals who created a session.

Consul's session routes never encode a creator, so neither their cached responses nor a filter can leak one.
"""

from collections.abc import Iterator
from functools import lru_cache, partial
from typing import Any

from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.api.http.operations import Listing, Read, Request
from kvnode.server.api.http.parameters import READING
from kvnode.server.api.http.route_permissions import OPERATOR_READ
from kvnode.server.api.http.router import Route, data_route
from kvnode.server.core.acl.filtered_store import has_permission, unfiltered
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.view import View


def routes(access: AccessControl | None) -> tuple[Route, ...]:
    """Return the route."""

    def creators(request: Request) -> Read:
        """List the address and the token from which each session was created."""
        options = request.options.validated()
        listing = Listing(Document("session creators", partial(_read, access), options.pretty))
        return Read(options, lambda *_: listing)

    return (data_route("GET", "/v1/session/creators", creators, READING, needs=OPERATOR_READ),)


def _read(access: AccessControl | None, view: View) -> tuple[int, Items]:
    return view.meta.data_index, Items(_each_creator(access, view))


def _each_creator(access: AccessControl | None, view: View) -> Iterator[dict[str, Any] | None]:
    whole = unfiltered(view)
    reads_acls = has_permission(view, Permission("acl", Access.READ))

    @lru_cache(maxsize=256)
    def describe(accessor: str) -> str:
        if access is None or not (accessor and reads_acls):
            return ""
        token = access.by_accessor(whole, accessor)
        return token.description[:256] if token else ""

    holders: set[str] = set()
    for lock in whole.each_lock():
        if lock is not None:
            holders.add(lock[0])
        yield None
    for session in view.each_session():
        if session is None:
            yield None
            continue
        yield {
            "ID": session.session_id,
            "Address": session.address,
            "Accessor": session.accessor,
            "Description": describe(session.accessor),
            "Via": session.via,
            "HoldsKeys": session.session_id in holders,
        }
