"""What the access rules must allow for a route, beside the data that it reads and writes.

Every route names one of these. What is read from the store is what may be seen there, and every command is
judged by itself (``access``), so for most routes there is nothing else to ask.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kvnode.acl.permissions import Need
from kvnode.acl.rules import Access
from kvnode.http.operations import Request
from kvnode.store.readable import ReadableStore

Needs = Callable[[Request, ReadableStore], Iterable[Need]]


def by_data(_request: Request, _store: ReadableStore) -> Iterable[Need]:
    """Need nothing else: everything that is read or written goes through the store."""
    return ()


def anybody(_request: Request, _store: ReadableStore) -> Iterable[Need]:
    """Need nothing: the answer tells nothing that is worth protecting."""
    return ()


def whole(resource: str, access: Access) -> Needs:
    """Need access to a resource without names."""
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
