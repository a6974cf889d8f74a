"""The ACL permissions that a route requires in addition to those for the data it reads and writes.

Every route declares one of these. Most need nothing more, because reads see an ACL-filtered store and
each command is authorized separately (``kvnode.auth.enforcer``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kvnode.acl.permissions import Need
from kvnode.acl.rules import Access
from kvnode.http.operations import Request
from kvnode.store.readable import ReadableStore

Needs = Callable[[Request, ReadableStore], Iterable[Need]]


def by_data(_request: Request, _store: ReadableStore) -> Iterable[Need]:
    """Require no further permission, because the store authorizes everything that is read or written."""
    return ()


def anybody(_request: Request, _store: ReadableStore) -> Iterable[Need]:
    """Require no permission, because the route is public or checks the caller itself."""
    return ()


def whole(resource: str, access: Access) -> Needs:
    """Require access to a resource type that has no names, such as ``operator``."""
    needs = (Need(resource, access),)
    return lambda _request, _store: needs


def named(resource: str, access: Access, name: str) -> Needs:
    """Require access to one named resource."""
    needs = (Need(resource, access, name.encode("utf-8", "surrogateescape")),)
    return lambda _request, _store: needs


def agent(access: Access, node: str) -> Needs:
    """Require access to the agent of a node."""
    return named("agent", access, node)


OPERATOR_READ = whole("operator", Access.READ)
OPERATOR_WRITE = whole("operator", Access.WRITE)
ACL_READ = whole("acl", Access.READ)
ACL_WRITE = whole("acl", Access.WRITE)
