"""A large body is not parsed for a token without any relevant permission."""

import pytest

from kvnode.server.api.http.large_bodies import LARGE_BODY_BYTES
from tests.support.acl.client import AclClient, acl_client

__all__ = ["acl_client"]

MALFORMED = b"{" * (LARGE_BODY_BYTES + 1)
"""Parsing this gives 400, so a 403 shows that it was not parsed."""


@pytest.mark.parametrize(
    ("method", "path", "rule"),
    [
        ("PUT", "/v1/agent/service/register", 'service "a" { policy = "write" }'),
        ("PUT", "/v1/agent/check/register", 'node "a" { policy = "write" }'),
        ("PUT", "/v1/agent/check/update/c", 'service "a" { policy = "write" }'),
        ("PUT", "/v1/catalog/register", 'node "a" { policy = "write" }'),
        ("PUT", "/v1/catalog/deregister", 'service "a" { policy = "write" }'),
        ("PUT", "/v1/session/create", 'session "a" { policy = "write" }'),
        ("POST", "/v1/query", 'query "a" { policy = "write" }'),
        ("PUT", "/v1/txn", 'key "a" { policy = "read" }'),
    ],
)
async def test_large_body_needs_a_relevant_permission(
    acl_client: AclClient, method: str, path: str, rule: str
) -> None:
    unrelated = await acl_client.token('event "a" { policy = "write" }')
    relevant = await acl_client.token(rule)
    secrets = ("", unrelated["SecretID"], relevant["SecretID"])
    statuses = [
        (await acl_client.request(method, path, MALFORMED, secret)).status for secret in secrets
    ]
    assert statuses == [403, 403, 400]
