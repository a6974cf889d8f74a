"""``/v1/event``: fire, list and watch user events.

Consul spreads events by best-effort gossip. Here an event is a log entry, so every node retains the
newest 256 in the same order, watchers do not miss any, and they survive a restart. An event's ``LTime``
is its index.

The ``X-Consul-Index`` of the list is not a Raft index. It is derived from the last event's ID, as in
Consul, whose watchers use this number to find the last event that they saw.
"""

import sys
import uuid
from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

from kvnode.common.gocompat.regexp import PatternBudget, parse_pattern
from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.listing.json_stream import ARRAY, Body
from kvnode.server.api.http.listing.list_builder import ListResult
from kvnode.server.api.http.messages import dump_json, json_response
from kvnode.server.api.http.operations import (
    EVENTS,
    Listing,
    Read,
    ReadResult,
    Request,
    WatchCondition,
    Write,
)
from kvnode.server.api.http.parameters import DC, INTEGER, STALE, WAIT, Parameter
from kvnode.server.api.http.router import Route, data_route
from kvnode.server.core.acl.filtered_store import unfiltered_catalog
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.cluster import EventFire, UserEvent
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

INLINE_STEPS_MAX: Final = 1000
"""The number of events, services and matches that are examined synchronously to check a watcher."""
_STEP_COST: Final = 2000
"""The matching cost that counts as one step, in the unit of ``limits.MATCH_COST``."""
_COMPILE_COST: Final = 100
"""The cost of compiling one instruction. Stored events can hold more patterns than the cache does."""
_LISTED_MAX: Final = 1000
_NO_EVENT: Final = 1
"""The index of an empty list."""

_NAME: Final = Parameter("name", "Only events with this name.")
_FILTERS: Final = (
    Parameter("node", "Target nodes whose name matches this RE2 expression."),
    Parameter("service", "Target nodes with a service whose name matches this RE2 expression."),
    Parameter("tag", "Require a service tag that matches this RE2 expression. Needs `service`."),
)


class EventRoutes:
    """The handlers for user events."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._listed: dict[tuple[str, str, str], int] = {}
        """The index of the last list, by viewer, requested name and ``_EventQuery.newest``."""

    def routes(self) -> tuple[Route, ...]:
        """Return the event routes."""
        lists = (
            _NAME,
            *[
                Parameter(one.name, "No effect, as in Consul; it applies when an event is fired.")
                for one in _FILTERS
            ],
            Parameter(
                "index",
                "Blocking query: wait until X-Consul-Index differs from this value.",
                INTEGER,
            ),
            WAIT,
            STALE,
        )
        rejected = frozenset({"node-meta", "passing"})
        return (
            data_route("PUT", "/v1/event/fire/", self.fire, (*_FILTERS, DC), rejects=rejected),
            data_route("GET", "/v1/event/list", self.recent, lists),
        )

    def fire(self, request: Request) -> Write:
        """Fire an event for all nodes, or for those that match the filters."""
        options, body = request.options, request.body
        event_bytes_max = self._settings.event_bytes_max
        name = request.name
        if not name:
            raise ApiError(400, "Missing name")
        filters = node, service, tag = [filter_.text(options) or "" for filter_ in _FILTERS]
        _validate_filters(node, service, tag)
        size = len(body) + sum(len(part.encode("utf-8", "replace")) for part in (name, *filters))
        if size > event_bytes_max:
            raise ApiError(
                500,
                f"user event exceeds configured limit of {event_bytes_max} bytes before encoding "
                "(event_bytes_max)",
            )
        command = EventFire(str(uuid.uuid4()), name, body, node, service, tag)
        document = _document(command[:6], 0)
        return Write(command, lambda _result: json_response(document))

    def recent(self, request: Request) -> Read:
        """List the recent events that target this node."""
        options = request.options.validated()
        name = _NAME.text(options) or ""

        def read(store: ReadableStore, *_: object) -> Listing:
            query = self._query(name, store)

            def respond(listed: ListResult) -> ReadResult:
                if len(self._listed) >= _LISTED_MAX:
                    self._listed.clear()
                self._listed[store.viewer, name, query.newest] = listed.index
                return ReadResult(listed.index, listed.body)

            return Listing(query, respond)

        def has_changed(store: ReadableStore, _: object) -> bool:
            query = self._query(name, store)
            index = query.index_if_cheap(store)
            if index is None:
                # Use the index of the last list. If there is none, respond now; the next query will
                # block.
                index = self._listed.get((store.viewer, name, query.newest))
            return index != options.index

        # Event indexes are not monotonic, so every change must be checked.
        watch = (
            WatchCondition(EVENTS, b"", True, has_changed, recheck=True) if options.index else None
        )
        return Read(options, read, watch)

    def _query(self, name: str, store: ReadableStore) -> _EventQuery:
        events = [event for event in store.events() if not name or event.name == name]
        return _EventQuery(self._settings.node_name, tuple(events))


@dataclass(frozen=True, slots=True)
class _EventQuery:
    """The list query that selects the events that target a node."""

    node: str
    events: tuple[UserEvent, ...]

    @property
    def newest(self) -> str:
        """The ID of the newest event, whichever nodes it targets."""
        return self.events[-1].event_id if self.events else ""

    def data_version(self, store: ReadableStore) -> DataVersion:
        fired = [event.fired_at for event in store.events()[-1:]]
        return DataVersion(max([store.catalog().newest_index(), *fired]), store.viewer, "events")

    def begin(self, view: View, _bytes_max: int) -> tuple[Body, Steps[int]]:
        body = Body(sys.maxsize, ARRAY, "")  # the number and size of events are already limited

        def steps() -> Steps[int]:
            index = _NO_EVENT
            for event in _targeting(self.events, self.node, unfiltered_catalog(view)):
                if event is not None:
                    body.add(dump_json(_document(event[:6], event.fired_at)))
                    index = _index(event)
                yield
            return index

        return body, steps()

    def index_if_cheap(self, store: ReadableStore) -> int | None:
        """Return the index of the list, or None if computing it takes too many steps."""
        with closing(store.view()) as view:
            steps = _targeting(reversed(self.events), self.node, unfiltered_catalog(view))
            for number, event in enumerate(steps):
                if event is not None:
                    return _index(event)
                if number == INLINE_STEPS_MAX:
                    return None
        return _NO_EVENT


def _validate_filters(node: str, service: str, tag: str) -> None:
    """Reject filters that are not valid RE2 regular expressions, or that are too expensive."""
    if tag and not service:
        raise ApiError(500, "Cannot provide tag filter without service filter")
    budget = PatternBudget()
    for name, pattern in (("node", node), ("service", service), ("tag", tag)):
        try:
            budget.compile(pattern)
        except ValueError as error:
            raise ApiError(500, f"Invalid {name} filter: {error}") from error


def _document(parts: tuple[str, str, bytes, str, str, str], fired_at: int) -> dict[str, Any]:
    event_id, name, payload, node, service, tag = parts
    return {
        "ID": event_id,
        "Name": name,
        "Payload": b64encode(payload).decode() if payload else None,
        "NodeFilter": node,
        "ServiceFilter": service,
        "TagFilter": tag,
        "Version": 1,
        "LTime": fired_at,
    }


def _targeting(
    events: Iterable[UserEvent], node: str, catalog: CatalogReader
) -> Iterator[UserEvent | None]:
    """Yield the events whose filters match a node, and None at points where the work may pause."""
    services: dict[str, set[str]] | None = None
    matches = {("", ""): True}
    for event in events:
        if event.node_filter and not (yield from _search(event.node_filter, node)):
            yield None
            continue
        filters = (event.service_filter, event.tag_filter) if event.service_filter else ("", "")
        if filters not in matches:
            if services is None:
                services = yield from _services(node, catalog)
            matches[filters] = yield from _any_matches(services, *filters)
        yield event if matches[filters] else None


def _services(node: str, catalog: CatalogReader) -> Steps[dict[str, set[str]]]:
    """Return the names of a node's services, with their tags."""
    found: dict[str, set[str]] = {}
    for service in catalog.each_service(node):
        if service is not None:
            found.setdefault(service.name, set()).update(service.tags)
        yield
    return found


def _any_matches(services: dict[str, set[str]], service: str, tag: str) -> Steps[bool]:
    """Whether a service matches the ``service`` pattern and has a tag that matches the ``tag`` pattern."""
    for name, tags in services.items():
        yield
        if not (yield from _search(service, name)):
            continue
        if not tag:
            return True
        for one in tags:
            yield
            if (yield from _search(tag, one)):
                return True
    return False


def _search(source: str, value: str) -> Steps[bool]:
    """Return whether a pattern matches. An expensive search counts as several steps."""
    pattern = parse_pattern(source)
    found = bool(pattern(value))
    cost = pattern.size * _COMPILE_COST + pattern.cost(value)
    for _ in range(min(cost // _STEP_COST, INLINE_STEPS_MAX)):
        yield
    return found


def _index(event: UserEvent) -> int:
    """Return Consul's ``X-Consul-Index`` for a list that ends with ``event``."""
    digits = uuid.UUID(event.event_id).hex
    return (int(digits[:16], 16) ^ int(digits[16:], 16)) or 1
