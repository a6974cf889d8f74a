"""``PUT /v1/agent/token/<kind>``, which ``consul acl set-agent-token`` calls."""

from functools import partial
from typing import Final

import structlog

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.auth.agent_tokens import DEFAULT, DNS
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http import route_permissions
from kvnode.server.api.http.messages import VARY, Response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.unsupported import require_acls
from kvnode.server.core.acl.rules import Access

_LOG = structlog.get_logger("kvnode.http")

_KINDS: Final = {"default": DEFAULT, "acl_token": DEFAULT, "dns": DNS, "dns_token": DNS}
_UNUSED: Final = frozenset(
    [
        "agent",
        "acl_agent_token",
        "agent_recovery",
        "agent_master",
        "acl_agent_master_token",
        "replication",
        "acl_replication_token",
        "config_file_service_registration",
    ]
)
"""Consul's other kinds. A node needs no token for its own work, but provisioning scripts set them."""


def routes(node: str, access: AccessControl | None) -> tuple[Route, ...]:
    """Return the route that replaces a token of this node."""
    needs = route_permissions.agent(Access.WRITE, node)
    update = partial(_update, access)
    # Provisioning scripts set the tokens before an agent joins, which needs acl_enabled on the agent.
    is_early = access is not None and access.is_enabled
    return (Route("PUT", "/v1/agent/token/", update, needs=needs, before_acls=is_early),)


async def _update(access: AccessControl | None, request: Request) -> Response:
    """Set this node's token for DNS queries, or for requests without a token."""
    tokens = require_acls(access).agent_tokens
    secret, name = _secret(request.body), request.name
    if name in _KINDS:
        await tokens.override(_KINDS[name], secret)
        _LOG.info("agent_token_set", kind=_KINDS[name])
    elif name in _UNUSED:
        _LOG.info("agent_token_ignored", kind=name, reason="kvnode does not use this token")
    else:
        raise ApiError(404, f"Token {quote(name)} is unknown")
    return Response(200, VARY)


def _secret(body: bytes) -> str:
    """Return the field ``Token``. It is required, so that a typo does not unset the token."""
    try:
        fields = JsonFields(load(body), "", "api.AgentToken")
        secret = fields.text("Token")
        limits.AGENT_TOKEN.check_text(secret)
    except ValueError as error:
        raise ApiError(400, f"Request decode failed: {error}") from error
    if fields.get("Token") is None:
        raise ApiError(400, "Request decode failed: the field Token is missing")
    return secret.strip()  # a secret that was read from a file often ends in a newline
