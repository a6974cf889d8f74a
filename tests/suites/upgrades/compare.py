"""Compares a newer version's response with the one recorded from an older version."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from kvnode.server.core.acl.builtin import HIDDEN, MANAGEMENT_ID, READ_ONLY_ID
from tests.support.released_volumes import Exchange

_INDEX: Final = "X-Consul-Index"
_READS_OF_THE_CLUSTER_NODE: Final = (
    "/v1/catalog/nodes",
    "/v1/catalog/node/db-1",
    "/v1/catalog/node/db-3",
    "/v1/health/checks/shop",
)
"""The recorded reads whose index advances when the node ``_cluster`` changes."""


def differences(older: Exchange, newer: Exchange, version: str = "") -> list[str]:
    """List the changes that could break an existing client. New response fields are allowed.

    ``version`` is the release that gave the older response, if it is not the one that gave the newer.
    """
    body, headers = newer.body, newer.headers
    if version == "0.2.0" and older.target == "/v1/acl/policies" and isinstance(body, list):
        body = [each for each in body if each["ID"] != READ_ONLY_ID]  # built in from level 2
    # Releases up to 0.9.0 hid even the secret of acl_initial_management.
    if older.target == "/v1/acl/tokens" and isinstance(body, list):
        hidden = {each["AccessorID"] for each in older.body if each["SecretID"] == HIDDEN}
        body = [
            each | {"SecretID": HIDDEN} if each["AccessorID"] in hidden & {MANAGEMENT_ID} else each
            for each in body
        ]
    # These releases did not raise this index at the end of a session, which can delete a prepared query.
    if (
        version in {"0.2.0", "0.3.0", "0.4.0"}
        and older.target == "/v1/query"
        and 0 < int(older.headers.get(_INDEX, 0)) < int(headers[_INDEX])
    ):
        headers = headers | {_INDEX: older.headers[_INDEX]}
    return [
        f"{older.method} {older.target}: {what}"
        for what in (
            *missing(older.status, newer.status, "status"),
            *missing(older.headers, headers, "headers"),
            *missing(older.body, body, "body"),
        )
    ]


def with_cluster_address(exchange: Exchange, index: int) -> Exchange:
    """Return the response expected of a volume of 0.5.0, once ``_cluster`` got its address at ``index``."""
    if exchange.target not in _READS_OF_THE_CLUSTER_NODE:
        return exchange
    headers, body = exchange.headers, exchange.body
    if _INDEX in headers:
        headers = headers | {_INDEX: str(index)}
    if exchange.target == "/v1/catalog/nodes":
        added = {
            "Address": "kv.invalid",
            "TaggedAddresses": {"lan": "kv.invalid", "wan": "kv.invalid"},
            "Meta": {"consul-network-segment": ""},
            "ModifyIndex": index,
        }
        body = [node | added if node["Node"] == "_cluster" else node for node in body]
    return replace(exchange, headers=headers, body=body)


def missing(older: Any, newer: Any, where: str) -> Iterator[str]:
    """Yield each place where ``newer`` lacks or changes a value of ``older``."""
    if isinstance(older, dict) and isinstance(newer, dict):
        for name, value in older.items():
            if name in newer:
                yield from missing(value, newer[name], f"{where}.{name}")
            else:
                yield f"{where}.{name} is missing"
    elif isinstance(older, list) and isinstance(newer, list):
        if len(older) != len(newer):
            yield f"{where}: {len(older)} items became {len(newer)}"
            return
        for number, value in enumerate(older):
            yield from missing(value, newer[number], f"{where}[{number}]")
    elif older != newer or type(older) is not type(newer):
        yield f"{where}: {older!r:.200} became {newer!r:.200}"
