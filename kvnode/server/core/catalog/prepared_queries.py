"""Prepared queries: named, stored service lookups, as in Consul.

They are stored in the rows of ``store.commands.acl``, so a write is rejected if the rows changed
after it was validated. One row holds the query by ID, and another maps its lowercased name to the ID.

A query that is bound to a session disappears when the session is invalidated. Its rows are removed
lazily, when other queries are created.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from kvnode.common import limits
from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.common.gocompat.regexp import PatternBudget, parse_pattern
from kvnode.errors import BadRequest, CorruptLog
from kvnode.server.core.store.catalog_reads import Instance
from kvnode.server.core.store.commands.acl import (
    QUERY_KIND,
    QUERY_NAME_KIND,
    AclPut,
    AclRow,
    read_acl_row,
    read_acl_rows,
)
from kvnode.server.core.store.encoding.catalog import (
    CRITICAL,
    MEMBER_CHECK,
    PASSING,
    UNREACHABLE_CHECK,
)
from kvnode.server.core.store.encoding.records import SESSIONS, Session, decode_session, find
from kvnode.server.core.store.engine import RowSource

Json = dict[str, Any]
Get = Callable[[bytes], bytes | None]
Pairs = tuple[tuple[str, str], ...]

NAME_CHARACTERS_MAX: Final = limits.QUERY_NAME.maximum
TEMPLATE: Final = "name_prefix_match"
"""The only supported template type."""
_EXPIRY_SAMPLE: Final = 100
"""Number of stored queries that are checked for expiry whenever a query is created."""
_PLACEHOLDER: Final = re.compile(
    r"\$\$\{|\$\{\s*(?:(name\.full|name\.prefix|name\.suffix|agent\.segment)|match\(\s*(\d+)\s*\))\s*\}|\$\{"
)


class Selection(NamedTuple):
    """The criteria by which a query selects service instances."""

    service: str
    tags: tuple[str, ...]
    """Lowercased tags that an instance must have, or must not have if they start with ``!``."""
    only_passing: bool
    ignored_checks: tuple[str, ...]
    node_meta: Pairs
    service_meta: Pairs
    mesh_only: bool = False
    """Select only instances in the service mesh (``Connect``). There is no mesh, so nothing is selected."""

    def takes(self, instance: Instance) -> bool:
        """Whether an instance matches. The instance must include its checks."""
        tags = {tag.lower() for tag in instance.service.tags}
        states = {
            check.status for check in instance.checks if check.check_id not in self.ignored_checks
        }
        return (
            not self.mesh_only
            and (states <= {PASSING} if self.only_passing else CRITICAL not in states)
            and all(tag[1:] not in tags if tag[:1] == "!" else tag in tags for tag in self.tags)
            and set(self.node_meta) <= set(instance.node.meta)
            and set(self.service_meta) <= set(instance.service.meta)
        )


class PreparedQuery(NamedTuple):
    """A prepared query."""

    query_id: str
    definition: Json
    """The fields ``Name``, ``Session``, ``Token``, ``Template``, ``Service`` and ``DNS``, in Consul's
    format.
    """
    create_index: int = 0
    modify_index: int = 0

    @property
    def name(self) -> str:
        """The name in its original case. It may be empty."""
        name: str = self.definition["Name"]
        return name

    @property
    def is_template(self) -> bool:
        """Whether the query matches every name that starts with its own name."""
        return bool(self.definition["Template"]["Type"])

    @property
    def has_name(self) -> bool:
        """Whether the query can be looked up by name, and is therefore subject to ``query`` ACL rules."""
        return bool(self.name) or self.is_template

    @property
    def ttl_s(self) -> int | None:
        """The TTL of its DNS responses in seconds, or None to use the configured default."""
        ttl = self.definition["DNS"]["TTL"]
        return parse_duration_ns(ttl) // 10**9 if ttl else None

    @property
    def near(self) -> str:
        """The node whose instances are listed first."""
        near: str = self.definition["Service"]["Near"]
        return near

    @property
    def selection(self) -> Selection:
        """The criteria by which the query selects instances."""
        service = self.definition["Service"]
        ignored = tuple(service["IgnoreCheckIDs"] or ())
        if MEMBER_CHECK in ignored:  # both checks report the failure of the node
            ignored += (UNREACHABLE_CHECK,)
        return Selection(
            service["Service"],
            tuple([tag.lower() for tag in service["Tags"] or ()]),
            service["OnlyPassing"],
            ignored,
            tuple((service["NodeMeta"] or {}).items()),
            tuple((service["ServiceMeta"] or {}).items()),
            bool(service.get("Connect")),
        )

    def shown(self) -> Json:
        """Return the query as the API presents it."""
        indexes = {"CreateIndex": self.create_index, "ModifyIndex": self.modify_index}
        return {"ID": self.query_id, **self.definition, **indexes}

    def document(self) -> bytes:
        """Return the definition as it is stored."""
        return json.dumps(self.definition, separators=(",", ":")).encode()

    def check_template(self) -> None:
        """Validate a new template, and raise ``ValueError`` if it is invalid or exceeds a limit."""
        if not self.is_template:
            return
        limits.TEMPLATE_VARIABLES.check(json.dumps(self.definition["Service"]).count("${"))
        try:
            PatternBudget().compile(self.definition["Template"]["Regexp"])
        except ValueError as error:
            raise ValueError(f"Bad Regexp: {error}") from error
        self.rendered(self.name)

    def regexp_matches(self, text: str) -> bool:
        """Whether the query is a template with a regular expression that matches a name."""
        regexp = self.definition["Template"]["Regexp"]
        return bool(self.is_template and regexp and parse_pattern(regexp)(text))

    def rendered(self, text: str) -> PreparedQuery:
        """Return the query that a template produces for a name.

        Raises:
            ValueError: A variable or the regular expression is invalid.
            LimitError: The name makes the template too expensive to render.
        """
        template = self.definition["Template"]
        if not template["Type"]:
            return self
        groups: tuple[str, ...] = ()
        if template["Regexp"]:
            try:
                pattern = parse_pattern(template["Regexp"])
            except ValueError as error:
                raise ValueError(f"Bad Regexp: {error}") from error
            limits.MATCH_COST.check(pattern.cost(text))
            groups = pattern(text)
        known = {
            "name.full": text,
            "name.prefix": self.name,
            "name.suffix": text.removeprefix(self.name),
            "agent.segment": "",
        }

        inserted = 0

        def fill(place: re.Match[str]) -> str:
            nonlocal inserted
            value = value_of(place)
            inserted += limits.text_bytes(value)
            limits.TEMPLATE_OUTPUT.check(inserted)
            return value

        def value_of(place: re.Match[str]) -> str:
            variable, group = place.groups()
            if variable:
                return known[variable]
            if group:
                return groups[int(group)] if int(group) < len(groups) else ""
            if place[0] == "$${":
                return "${"
            raise ValueError(f"Bad format '{place.string}' in Service")

        service = _map_strings(
            self.definition["Service"], lambda text: _PLACEHOLDER.sub(fill, text)
        )
        if template["RemoveEmptyTags"]:
            service["Tags"] = [tag for tag in service["Tags"] or () if tag]
        return self._replace(definition=self.definition | {"Service": service})


def _map_strings(value: Any, change: Callable[[str], str]) -> Any:
    """Return a copy of a JSON value with ``change`` applied to every string, except object keys."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, dict):
        return {name: _map_strings(item, change) for name, item in value.items()}
    return [_map_strings(item, change) for item in value] if isinstance(value, list) else value


# -- reading --------------------------------------------------------------------------------------


def find_query(get: Get, query_id: str) -> PreparedQuery | None:
    """Return the query with this ID, or None if it is missing or its session was invalidated."""
    row = read_acl_row(get, QUERY_KIND, query_id)
    query = None if row is None else _decode(row)
    return query if query is not None and is_alive(get, query) else None


def find_named(get: Get, name: str) -> PreparedQuery | None:
    """Return the query with exactly this name, ignoring case, or None."""
    row = read_acl_row(get, QUERY_NAME_KIND, name.lower())
    return None if row is None else find_query(get, row.document.decode())


def find_all(source: RowSource, since: str = "") -> Iterator[PreparedQuery]:
    """Yield the queries in ID order, starting at the ID ``since``. Expired queries are included."""
    return map(_decode, read_acl_rows(source, QUERY_KIND, since))


def session_of(get: Get, query: PreparedQuery) -> Session | None:
    """Return the session that a query is bound to, or None if it has none or it was invalidated."""
    return find(get, SESSIONS + query.definition["Session"].encode(), decode_session)


def is_alive(get: Get, query: PreparedQuery) -> bool:
    """Whether the query has no session, or its session still exists."""
    return not query.definition["Session"] or session_of(get, query) is not None


def resolve(get: Get, text: str) -> PreparedQuery | None:
    """Return the query for an ID or name, or None. A matching template is rendered for the name.

    If several templates match, the one with the longest name is used.

    Raises:
        BadRequest: The text is the ID of a template, or rendering the template exceeds a limit.
    """
    found = find_query(get, text)
    if found is not None and found.is_template:
        raise BadRequest("prepared query templates can only be resolved up by name, not by ID")
    found = found or find_named(get, text)
    for end in range(min(len(text) - 1, NAME_CHARACTERS_MAX), -1, -1):
        if found is not None:
            break
        named = find_named(get, text[:end])
        found = named if named is not None and named.is_template else None
    try:
        return None if found is None else found.rendered(text)
    except limits.LimitError as error:
        raise BadRequest(f"failed to render the prepared query template: {error}") from error


def _decode(row: AclRow) -> PreparedQuery:
    try:
        definition = json.loads(row.document)
    except ValueError as error:
        raise CorruptLog(f"the prepared query {row.row_id} is corrupt") from error
    return PreparedQuery(row.row_id, definition, row.create_index, row.modify_index)


# -- writing --------------------------------------------------------------------------------------


def rows_to_write(query: PreparedQuery) -> list[AclPut]:
    """Return the writes that store a query and its name."""
    rows = [AclPut(QUERY_KIND, query.query_id, query.document())]
    if query.has_name:
        rows.append(AclPut(QUERY_NAME_KIND, query.name.lower(), query.query_id.encode()))
    return rows


def rows_to_remove(
    get: Get, queries: Iterable[PreparedQuery], written: Iterable[AclPut] = ()
) -> list[tuple[str, str]]:
    """Return the rows to remove when deleting queries, except those that ``written`` replaces."""
    removals: dict[tuple[str, str], None] = {}
    for query in queries:
        removals[QUERY_KIND, query.query_id] = None
        name = read_acl_row(get, QUERY_NAME_KIND, query.name.lower())
        if name is not None and name.document.decode() == query.query_id:
            removals[QUERY_NAME_KIND, name.row_id] = None
    kept = {(row.kind, row.row_id) for row in written}
    return [row for row in removals if row not in kept]


def find_expired(source: RowSource, near: str) -> list[PreparedQuery]:
    """Return some queries whose session was invalidated.

    Only a sample is checked, starting at the ID ``near``. IDs are random, so every query is checked
    eventually.
    """
    sample = islice(chain(find_all(source, near), find_all(source)), _EXPIRY_SAMPLE)
    return [query for query in sample if not is_alive(source.get, query)]
