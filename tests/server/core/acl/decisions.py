"""Evaluates policies against one resource."""

from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.rules import Access, parse_rules

READ, LIST, WRITE = Access.READ, Access.LIST, Access.WRITE


def allows(text, *permission, default_allow=False):
    return Authorizer(parse_rules(text), default_allow=default_allow).allows(*permission)
