"""Reads the prepared queries of an archive.

The limits of the HTTP API do not apply here: a query that an earlier release stored must be restored.
"""

import json
import re
from typing import Any, Final

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive.omissions import Omissions
from kvnode.server.api.backup.archive.scratch import ScratchRows, Table
from kvnode.server.api.backup.archive.state import Fields, exact_json, read_indexes, text
from kvnode.server.core.catalog.prepared_queries import NAME_CHARACTERS_MAX, TEMPLATE, PreparedQuery
from kvnode.server.core.store.encoding.validation import is_name

_KIND: Final = "prepared query"
_DEFAULTS: Final = {
    "Name": "",
    "Session": "",
    "Token": "",
    "Template": {"Type": "", "Regexp": "", "RemoveEmptyTags": False},
    "Service": {
        "Service": "",
        "Failover": {"NearestN": 0, "Datacenters": list},
        "OnlyPassing": False,
        "IgnoreCheckIDs": list,
        "Near": "",
        "Tags": list,
        "NodeMeta": dict,
        "ServiceMeta": dict,
        "Connect": False,
    },
    "DNS": {"TTL": ""},
}
"""The fields of ``PreparedQuery.definition`` with their defaults. ``list`` and ``dict`` stand for an optional
collection of strings."""
_is_uuid: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}").fullmatch


class QueryReader:
    """Collects the prepared queries of an archive."""

    def __init__(self, omissions: Omissions, scratch: ScratchRows) -> None:
        """Report the queries that cannot be restored to ``omissions``."""
        self._omissions = omissions
        self.queries: Table[PreparedQuery] = Table(scratch)
        self._names: Table[bool] = Table(scratch)

    def add(self, fields: Fields, *, is_from_kvnode: bool) -> None:
        """Read one record. A query that kvnode saved was valid, and is restored unchanged.

        Raises:
            BadArchive: The record cannot be decoded, or its ID occurs twice.
        """
        query_id = text(fields, b"ID")
        if query_id.encode() in self.queries:
            raise BadArchive(f"the prepared query {query_id[:60]!r} occurs twice")
        document = json.loads(exact_json(fields, fields))
        indexes = read_indexes(fields)
        name = text(fields, b"Name") or query_id
        try:
            query = PreparedQuery(query_id, _conform(document, _DEFAULTS), *indexes)
            _validate(query)
            if not is_from_kvnode:
                query.rendered(query.name)
        except ValueError:
            self._omissions.add(_KIND, "its definition is not valid in kvnode", name)
            return
        if query.has_name and query.name.lower().encode() in self._names:
            self._omissions.add(_KIND, "another query in the archive has the same name", name)
            return
        if not is_from_kvnode:
            query = self._without_unsupported(query, document["Service"], name)
        if query.has_name:
            self._names[query.name.lower().encode()] = True
        self.queries[query_id.encode()] = query

    def _without_unsupported(
        self, query: PreparedQuery, service: dict[str, Any], name: str
    ) -> PreparedQuery:
        if query.definition["Token"]:
            reason = "a query runs with the token of the client that executes it"
            self._omissions.add("token of a prepared query", reason, name)
        targets = (service.get("Failover") or {}).get("Targets")
        if targets or service.get("Peer") or service.get("SamenessGroup"):
            self._omissions.add("peer of a prepared query", "kvnode has no cluster peering", name)
        return query._replace(definition=query.definition | {"Token": ""})


def _conform(value: Any, default: Any) -> Any:
    """Return ``value`` with exactly the fields of ``default``. Raise ``ValueError`` for a wrong type."""
    if isinstance(default, dict):
        given = {} if value is None else value
        if isinstance(given, dict):
            return {name: _conform(given.get(name), inner) for name, inner in default.items()}
    elif isinstance(default, type):
        if value is None:
            return None
        if isinstance(value, list | dict) and type(value) is default:
            items = value.values() if isinstance(value, dict) else value
            if all(type(item) is str for item in items):
                return value
    elif value is None:
        return default
    elif type(value) is type(default):
        return value
    raise ValueError("a field has the wrong type")


def _validate(query: PreparedQuery) -> None:
    """Raise ``ValueError`` if the query cannot be stored or executed."""
    definition = query.definition
    if (
        not _is_uuid(query.query_id)
        or not is_name(query.name)
        or not is_name(definition["Session"])
        or len(query.name) > NAME_CHARACTERS_MAX
        or not (query.has_name or definition["Session"])
        or not definition["Service"]["Service"]
        or definition["Template"]["Type"] not in ("", TEMPLATE)
        or (query.ttl_s or 0) < 0
    ):
        raise ValueError("the definition is incomplete or out of range")
