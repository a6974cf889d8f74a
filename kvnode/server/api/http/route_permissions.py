"""The ACL permissions that a route requires in addition to those for the data it reads and writes.

Every route declares a ``RoutePermissions`` function as its ``needs``. Most require nothing more,
because reads see an ACL-filtered store and each command is authorized separately
(``kvnode.server.api.auth.enforcer``).
"""

from collections.abc import Callable, Iterable

from kvnode.server.api.http.operations import Request
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.readable import ReadableStore

RoutePermissions = Callable[[Request, ReadableStore], Iterable[Permission]]


def data_permissions_only(_request: Request, _store: ReadableStore) -> Iterable[Permission]:
    """Require no further permission, because the store authorizes everything that is read or written."""
    return ()


def no_permission(_request: Request, _store: ReadableStore) -> Iterable[Permission]:
    """Require no permission, because the route is public or checks the caller itself."""
    return ()


def whole(resource: str, access: Access) -> RoutePermissions:
    """Require access to a resource type that has no names, such as ``operator``."""
    needs = (Permission(resource, access),)
    return lambda _request, _store: needs


def named(resource: str, access: Access, name: str) -> RoutePermissions:
    """Require access to one named resource."""
    needs = (Permission(resource, access, name.encode("utf-8", "surrogateescape")),)
    return lambda _request, _store: needs


def agent(access: Access, node: str) -> RoutePermissions:
    """Require access to the agent of a node."""
    return named("agent", access, node)


OPERATOR_READ = whole("operator", Access.READ)
OPERATOR_WRITE = whole("operator", Access.WRITE)
ACL_READ = whole("acl", Access.READ)
ACL_WRITE = whole("acl", Access.WRITE)
