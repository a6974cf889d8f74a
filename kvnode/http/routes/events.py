"""``/v1/event``: fire an event, list the newest ones, wait for more.

In Consul an event spreads by gossip, best effort. Here it is an entry of the log: every node keeps the
newest 256 in one order, so that nobody who watches misses one, and they survive a restart. Its ``LTime`` is
its index.

``X-Consul-Index`` of a list is no index at all, but made from the last event's id as Consul makes it: its
watchers look for the event that they saw last by this very number.
"""

from __future__ import annotations

import sys
import uuid
from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

from kvnode.acl.filtered_store import unfiltered_registry
from kvnode.gocompat.regexp import PatternBudget, parse_pattern
from kvnode.http.context import HttpSettings
from kvnode.http.listing.json_stream import ARRAY, Body
from kvnode.http.listing.list_builder import Listed
from kvnode.http.messages import dump_json, json_answer
from kvnode.http.operations import EVENTS, Found, Listing, Read, Request, Watch, Write
from kvnode.http.parameters import DC, INTEGER, STALE, WAIT, Parameter
from kvnode.http.route_permissions import by_data
from kvnode.http.router import Route
from kvnode.net.api_error import Refusal
from kvnode.scheduling.steps import Steps
from kvnode.store.catalog_reads import Registry
from kvnode.store.commands.cluster import Event, EventFire
from kvnode.store.readable import Moment, ReadableStore
from kvnode.store.view import View

STEPS_AT_ONCE: Final = 1000
"""Events, services and matches that are looked at to find out whether a watcher has news."""
_STEP_COST: Final = 2000
"""The matching cost that counts as one step, in the unit of ``limits.MATCH_COST``."""
_COMPILE_COST: Final = 100
"""The cost of compiling one instruction. Stored events can hold more patterns than the cache does."""
_LISTED_MAX: Final = 1000
_NO_EVENT: Final = 1
"""The index of an empty list."""

_FILTERS: Final = (
    Parameter("node", "Regular expression (RE2): for nodes of such names."),
    Parameter("service", "For nodes with such a service."),
    Parameter("tag", "For services with such a tag; needs service."),
)


class EventRoutes:
    """The handlers."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._listed: dict[tuple[str, str, str], int] = {}
        """The index of the last list, by who saw it, the name asked for, and ``_Wanted.newest``."""

    def routes(self) -> tuple[Route, ...]:
        """Declare them."""
        lists = (
            Parameter("name", "Only events of this name."),
            *[
                Parameter(one.name, "No effect, as in Consul; it applies when an event is fired.")
                for one in _FILTERS
            ],
            Parameter(
                "index",
                "Block until the answer is another one than this X-Consul-Index stands for.",
                INTEGER,
            ),
            WAIT,
            STALE,
        )
        fire = Route(
            "PUT", "/v1/event/fire/", self.fire, (*_FILTERS, DC), namespaced=True, needs=by_data
        )
        return fire, Route(
            "GET", "/v1/event/list", self.recent, lists, namespaced=True, needs=by_data
        )

    def fire(self, request: Request) -> Write:
        """Fire an event, for all nodes or some."""
        options, body = request.options, request.body
        event_bytes_max = self._settings.event_bytes_max
        name = request.name
        if not name:
            raise Refusal(400, "Missing name")
        filters = node, service, tag = [options.first(filter_.name) or "" for filter_ in _FILTERS]
        _judge_filters(node, service, tag)
        size = len(body) + sum(len(part.encode("utf-8", "replace")) for part in (name, *filters))
        if size > event_bytes_max:
            raise Refusal(
                500,
                f"user event exceeds configured limit of {event_bytes_max} bytes before encoding "
                "(event_bytes_max)",
            )
        command = EventFire(str(uuid.uuid4()), name, body, node, service, tag)
        document = _document(command[:6], 0)
        return Write(command, lambda _result: json_answer(document))

    def recent(self, request: Request) -> Read:
        """List the newest events that are meant for this node."""
        options = request.options.judged()
        name = options.first("name") or ""

        def look(store: ReadableStore, *_: object) -> Listing:
            wanted = self._wanted(name, store)

            def answer(listed: Listed) -> Found:
                if len(self._listed) >= _LISTED_MAX:
                    self._listed.clear()
                self._listed[store.viewer, name, wanted.newest] = listed.index
                return Found(listed.index, listed.body)

            return Listing(wanted, answer)

        def has_news(store: ReadableStore, _: object) -> bool:
            wanted = self._wanted(name, store)
            index = wanted.index_at_once(store)
            if index is None:
                # The last list says it. Without one this is answered, news or not, and the next one waits.
                index = self._listed.get((store.viewer, name, wanted.newest))
            return index != options.index

        # Indexes of events do not rise, so any change is worth a look.
        watch = Watch(EVENTS, b"", True, has_news, patient=True) if options.index else None
        return Read(options, look, watch)

    def _wanted(self, name: str, store: ReadableStore) -> _Wanted:
        events = [event for event in store.events() if not name or event.name == name]
        return _Wanted(self._settings.node_name, tuple(events))


@dataclass(frozen=True, slots=True)
class _Wanted:
    """Those of some events that are meant for a node, see ``lists.Question``."""

    node: str
    events: tuple[Event, ...]

    @property
    def newest(self) -> str:
        """The id of the last one, whoever it is meant for."""
        return self.events[-1].event_id if self.events else ""

    def moment(self, store: ReadableStore) -> Moment:
        fired = [event.fired_at for event in store.events()[-1:]]
        return Moment(max([store.registry().newest_index(), *fired]), store.viewer, "events")

    def begin(self, view: View, _bytes_max: int) -> tuple[Body, Steps[int]]:
        body = Body(sys.maxsize, ARRAY, "")  # events have bounds of their own

        def steps() -> Steps[int]:
            index = _NO_EVENT
            for event in _meant(self.events, self.node, unfiltered_registry(view)):
                if event is not None:
                    body.add(dump_json(_document(event[:6], event.fired_at)))
                    index = _index(event)
                yield
            return index

        return body, steps()

    def index_at_once(self, store: ReadableStore) -> int | None:
        """Return the index of the list; None: it takes too long to find out."""
        with closing(store.view()) as view:
            steps = _meant(reversed(self.events), self.node, unfiltered_registry(view))
            for number, event in enumerate(steps):
                if event is not None:
                    return _index(event)
                if number == STEPS_AT_ONCE:
                    return None
        return _NO_EVENT


def _judge_filters(node: str, service: str, tag: str) -> None:
    """Reject filters that are not valid RE2 regular expressions, or that are too expensive."""
    if tag and not service:
        raise Refusal(500, "Cannot provide tag filter without service filter")
    budget = PatternBudget()
    for what, pattern in (("node", node), ("service", service), ("tag", tag)):
        try:
            budget.compile(pattern)
        except ValueError as error:
            raise Refusal(500, f"Invalid {what} filter: {error}") from error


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


def _meant(events: Iterable[Event], node: str, registry: Registry) -> Iterator[Event | None]:
    """Yield what is meant for a node, by its name and by its services, and None where others may run."""
    services: dict[str, set[str]] | None = None
    fits = {("", ""): True}
    for event in events:
        if event.node_filter and not (yield from _search(event.node_filter, node)):
            yield None
            continue
        filters = (event.service_filter, event.tag_filter) if event.service_filter else ("", "")
        if filters not in fits:
            if services is None:
                services = yield from _services(node, registry)
            fits[filters] = yield from _any_fits(services, *filters)
        yield event if fits[filters] else None


def _services(node: str, registry: Registry) -> Steps[dict[str, set[str]]]:
    """Return the names of a node's services, with their tags."""
    found: dict[str, set[str]] = {}
    for service in registry.each_service(node):
        if service is not None:
            found.setdefault(service.name, set()).update(service.tags)
        yield
    return found


def _any_fits(services: dict[str, set[str]], service: str, tag: str) -> Steps[bool]:
    """Whether there is such a service with such a tag."""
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
    for _ in range(min(cost // _STEP_COST, STEPS_AT_ONCE)):
        yield
    return found


def _index(event: Event) -> int:
    """Return Consul's number for a list that ends with an event."""
    digits = uuid.UUID(event.event_id).hex
    return (int(digits[:16], 16) ^ int(digits[16:], 16)) or 1
