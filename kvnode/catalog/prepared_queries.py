"""Prepared queries: questions for the instances of a service that are kept under a name, as in Consul.

They are rows of ``kvnode.store.commands.acl``, which keeps them unread, and changes them only if no row
has changed since the change was checked. One row holds the query, by its id; another leads from its name,
in lower case, to the id.

A query that is bound to a session ends with it: nobody finds it any more, and its rows are removed when
others are written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from kvnode import limits
from kvnode.errors import BadRequest, CorruptLog
from kvnode.gocompat.go_text import parse_duration_ns
from kvnode.gocompat.regexp import PatternBudget, parse_pattern
from kvnode.store.catalog_reads import Instance
from kvnode.store.commands.acl import (
    QUERY_KIND,
    QUERY_NAME_KIND,
    AclPut,
    AclRow,
    read_acl_row,
    read_acl_rows,
)
from kvnode.store.encoding.catalog import CRITICAL, PASSING
from kvnode.store.encoding.records import SESSIONS, Session, decode_session, find
from kvnode.store.engine import Source

Json = dict[str, Any]
Get = Callable[[bytes], bytes | None]
Pairs = tuple[tuple[str, str], ...]

_QUERY: Final = QUERY_KIND
_NAME: Final = QUERY_NAME_KIND
"""Kinds of rows."""
NAME_CHARACTERS_MAX: Final = limits.QUERY_NAME.maximum
TEMPLATE: Final = "name_prefix_match"
"""The only type of templates."""
_LOOKED_AT: Final = 100
"""So many queries are looked at, when one is made, for some that have ended."""
_PLACE: Final = re.compile(
    r"\$\$\{|\$\{\s*(?:(name\.full|name\.prefix|name\.suffix|agent\.segment)|match\(\s*(\d+)\s*\))\s*\}|\$\{"
)


class Selection(NamedTuple):
    """Which instances a query finds."""

    service: str
    tags: tuple[str, ...]
    """In lower case; one that begins with ``!`` must be missing."""
    only_passing: bool
    ignored_checks: tuple[str, ...]
    node_meta: Pairs
    service_meta: Pairs
    mesh_only: bool = False
    """Select only instances in the service mesh (``Connect``). There is no mesh, so nothing is selected."""

    def takes(self, instance: Instance) -> bool:
        """Whether it finds an instance, which must come with its checks."""
        has = {tag.lower() for tag in instance.service.tags}
        states = {
            check.status for check in instance.checks if check.check_id not in self.ignored_checks
        }
        return (
            not self.mesh_only
            and (states <= {PASSING} if self.only_passing else CRITICAL not in states)
            and all(tag[1:] not in has if tag[:1] == "!" else tag in has for tag in self.tags)
            and set(self.node_meta) <= set(instance.node.meta)
            and set(self.service_meta) <= set(instance.service.meta)
        )


class Query(NamedTuple):
    """One query."""

    query_id: str
    definition: Json
    """``Name``, ``Session``, ``Token``, ``Template``, ``Service`` and ``DNS``, with the members of Consul."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def name(self) -> str:
        """Its name, in the case in which it was given; a template's may be empty."""
        name: str = self.definition["Name"]
        return name

    @property
    def is_template(self) -> bool:
        """Whether it answers for all names that begin with its own."""
        return bool(self.definition["Template"]["Type"])

    @property
    def has_name(self) -> bool:
        """Whether it is found by a name, and access rules can speak of it."""
        return bool(self.name) or self.is_template

    @property
    def ttl_s(self) -> int | None:
        """How long DNS clients may keep an answer; None: as the settings say."""
        ttl = self.definition["DNS"]["TTL"]
        return parse_duration_ns(ttl) // 10**9 if ttl else None

    @property
    def near(self) -> str:
        """The node whose instances come first."""
        near: str = self.definition["Service"]["Near"]
        return near

    @property
    def selection(self) -> Selection:
        """Which instances it finds."""
        service = self.definition["Service"]
        return Selection(
            service["Service"],
            tuple([tag.lower() for tag in service["Tags"] or ()]),
            service["OnlyPassing"],
            tuple(service["IgnoreCheckIDs"] or ()),
            tuple((service["NodeMeta"] or {}).items()),
            tuple((service["ServiceMeta"] or {}).items()),
            bool(service.get("Connect")),
        )

    def shown(self) -> Json:
        """Return it as clients see it."""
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

    def rendered(self, text: str) -> Query:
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

        service = _with_texts(self.definition["Service"], lambda text: _PLACE.sub(fill, text))
        if template["RemoveEmptyTags"]:
            service["Tags"] = [tag for tag in service["Tags"] or () if tag]
        return self._replace(definition=self.definition | {"Service": service})


def _with_texts(value: Any, change: Callable[[str], str]) -> Any:
    """Return JSON in which each text was changed, but for names of members."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, dict):
        return {name: _with_texts(member, change) for name, member in value.items()}
    return [_with_texts(item, change) for item in value] if isinstance(value, list) else value


# -- reading --------------------------------------------------------------------------------------


def find_query(get: Get, query_id: str) -> Query | None:
    """Return the query with an id, unless it has ended."""
    row = read_acl_row(get, _QUERY, query_id)
    query = None if row is None else _decode(row)
    return query if query is not None and is_alive(get, query) else None


def find_named(get: Get, name: str) -> Query | None:
    """Return the query with just this name, in any case."""
    row = read_acl_row(get, _NAME, name.lower())
    return None if row is None else find_query(get, row.document.decode())


def find_all(source: Source, since: str = "") -> Iterator[Query]:
    """Yield all queries in the order of their ids, also those that have ended; ``since``: from this id on."""
    return map(_decode, read_acl_rows(source, _QUERY, since))


def session_of(get: Get, query: Query) -> Session | None:
    """Return the session that a query is bound to; None: it has none, or that has ended."""
    return find(get, SESSIONS + query.definition["Session"].encode(), decode_session)


def is_alive(get: Get, query: Query) -> bool:
    """Whether the query has no session, or that is still there."""
    return not query.definition["Session"] or session_of(get, query) is not None


def resolve(get: Get, text: str) -> Query | None:
    """Return what is asked for by an id or a name: a query, or what a template makes of the name.

    Of several templates the one with the longest name counts.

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


def _decode(row: AclRow) -> Query:
    try:
        definition = json.loads(row.document)
    except ValueError as error:
        raise CorruptLog(f"the prepared query {row.row_id} is not readable") from error
    return Query(row.row_id, definition, row.create_index, row.modify_index)


# -- writing --------------------------------------------------------------------------------------


def rows_with(query: Query) -> list[AclPut]:
    """Return the rows of a query."""
    rows = [AclPut(_QUERY, query.query_id, query.document())]
    if query.has_name:
        rows.append(AclPut(_NAME, query.name.lower(), query.query_id.encode()))
    return rows


def rows_without(
    get: Get, queries: Iterable[Query], written: Iterable[AclPut] = ()
) -> list[tuple[str, str]]:
    """Return the rows to be removed with some queries, except those that are written at the same time."""
    gone: dict[tuple[str, str], None] = {}
    for query in queries:
        gone[_QUERY, query.query_id] = None
        name = read_acl_row(get, _NAME, query.name.lower())
        if name is not None and name.document.decode() == query.query_id:
            gone[_NAME, name.row_id] = None
    kept = {(row.kind, row.row_id) for row in written}
    return [row for row in gone if row not in kept]


def find_ended(source: Source, near: str) -> list[Query]:
    """Return some queries whose session has ended. Few are looked at, those that follow the id of a new one:
    ids are random, so each has its turn.
    """
    some = islice(chain(find_all(source, near), find_all(source)), _LOOKED_AT)
    return [query for query in some if not is_alive(source.get, query)]
