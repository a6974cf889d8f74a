"""Rejects a large request body before it is parsed if its token could not use it anyway.

The permissions that a write needs depend on the names in its body, so they are normally checked after
parsing. Parsing a large body takes tens of milliseconds, which a token without any relevant permission must
not be able to cause. Small bodies skip this check, so that their errors remain the same as Consul's.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.route_permissions import RoutePermissions
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.readable import ReadableStore

LARGE_BODY_BYTES: Final = 16 * 1024


def if_large(access: Access, *resources: str) -> RoutePermissions:
    """Require ``access`` to some name of one of the resource types if the body is large."""
    permission = Permission("|".join(resources), access, any_name=True)

    def needs(request: Request, _store: ReadableStore) -> Iterator[Permission]:
        if len(request.body) > LARGE_BODY_BYTES:
            yield permission

    return needs
