"""Decides which tokens see the same rows of a list, so that they can share its entry in the read cache.

Each function returns equal values only for tokens that see the same items and the same index. A cached list
reads no rows, so the functions that share it also audit its default accesses.
"""

from collections.abc import Hashable
from itertools import islice
from typing import Final

from kvnode.server.core.acl.filtered_store import authorizer_of
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.encoding.catalog import fold
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

_EVERYTHING: Final = ()
"""The viewer of a token whose rules hide no row of the list."""
_RANGES_MAX: Final = 16
"""A token with more hidden ranges in a list is not compared with other tokens."""


def key_viewer(at: ReadableStore | View, prefix: bytes) -> Hashable:
    """Return the viewer of the keys under a prefix."""
    rules = authorizer_of(at)
    if rules is None:
        return at.viewer
    rules.audit_list("key", prefix)
    if rules.reads_all_below(prefix):
        return _EVERYTHING
    hidden = tuple(islice(rules.hidden_below(prefix), _RANGES_MAX + 1))
    return hidden if len(hidden) <= _RANGES_MAX else at.viewer


def service_viewer(at: ReadableStore | View, name: str) -> Hashable:
    """Return the viewer of the instances of a service."""
    rules = authorizer_of(at)
    if rules is None:
        return at.viewer
    if rules.audits_defaults:
        rules.audit_list("node")
        rules.allows("service", Access.READ, name.encode("utf-8", "surrogateescape"))
    if not rules.reads_all("node"):
        return at.viewer
    if rules.reads_all("service"):
        return _EVERYTHING
    return rules.read_rules_for("service", fold(name)) or at.viewer


def catalog_viewer(at: ReadableStore | View) -> Hashable:
    """Return the viewer of a list of nodes or checks."""
    rules = authorizer_of(at)
    if rules is None or rules.audits_defaults:  # its rows decide which of the rules it needs
        return at.viewer
    return _EVERYTHING if rules.reads_all("node") and rules.reads_all("service") else at.viewer
