"""Compares a newer version's response with the one recorded from an older version."""

from __future__ import annotations

from kvnode.acl.builtin import READ_ONLY_ID
from tests.suites.upgrades.differential.outcomes import missing
from tests.support.released_volumes import Exchange


def differences(older: Exchange, newer: Exchange) -> list[str]:
    """List the changes that could break an existing client. New response fields are allowed."""
    about = f"{older.method} {older.target}"
    body = newer.body
    if (
        older.target == "/v1/acl/policies"
        and isinstance(body, list)
        and len(body) > len(older.body)
    ):
        body = [each for each in body if each["ID"] != READ_ONLY_ID]  # built in since 0.3.0
    headers, index = newer.headers, "X-Consul-Index"
    # Since 0.5.0, the end of a session raises this index, because it can delete a prepared query.
    if older.target == "/v1/query" and 0 < int(older.headers.get(index, 0)) < int(headers[index]):
        headers = headers | {index: older.headers[index]}
    return [
        f"{about}: {what}"
        for what in (
            *missing(older.status, newer.status, "status"),
            *missing(older.headers, headers, "headers"),
            *missing(older.body, body, "body"),
        )
    ]
