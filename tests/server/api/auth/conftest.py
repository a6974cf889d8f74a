"""A node with ACLs in this process."""

from tests.support.acl.client import acl_client
from tests.support.acl.logins import serve
from tests.support.server import start

__all__ = ["acl_client", "serve", "start"]
