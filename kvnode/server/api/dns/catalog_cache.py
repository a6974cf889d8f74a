"""Reads the service catalog for the DNS server in slices, and caches the results until they change.

Reading a service with thousands of instances takes too long for one event-loop iteration, so the lookup
continues in later ones. Meanwhile, queries get the previous result, or wait if that is too old.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple, cast

from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import TimeBudget, WorkQueue, deadline
from kvnode.common.scheduling.steps import Steps, Stopwatch, completes
from kvnode.errors import KvnodeError
from kvnode.server.core.acl.viewers import service_viewer
from kvnode.server.core.catalog.prepared_queries import Selection
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.catalog_reads import CatalogReader, Instance
from kvnode.server.core.store.commands.acl import QUERY_NAME_KIND, read_acl_rows, read_query_index
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, Node
from kvnode.server.core.store.lists.reading import list_version, read_list
from kvnode.server.core.store.lists.sources import Instances, Sized
from kvnode.server.core.store.readable import ReadableStore

_STARTS_MIN: Final = 4
"""The number of lookups that may start in an event-loop iteration even if its time budget is used up.
One simple query needs this many.
"""
_STEPS_PER_CHECK: Final = 32
"""The number of steps between two checks of the time budget."""
_FRESH_FACTOR: Final = 10
"""The result of a lookup that needed several slices stays fresh for this multiple of the lookup's
duration, even if the catalog changes. Otherwise a large service with constantly changing checks would
use much of the node's CPU time.
"""
_STALE_FACTOR: Final = 20
"""While it is being refreshed, an outdated result is served until its age is this multiple of the
lookup's duration. After that, queries wait.
"""
_CACHE_TTL_S: Final = 30.0
"""The maximum age of a cached result if nothing changes, in seconds."""
_CACHE_ENTRIES_MAX: Final = 2_000
_NAME_CHARACTERS_MAX: Final = 253
"""A longer name cannot be queried."""


class Unfinished(Exception):
    """The lookup continues in later event-loop iterations."""

    def __init__(self, end: asyncio.Future[None]) -> None:
        """``end`` completes when the caller should try again."""
        super().__init__()
        self.end = end


class _CacheEntry(NamedTuple):
    value: Any
    version: object
    at: float
    took_s: float
    """The time that the lookup took, or 0 if it finished in its first slice."""


class _Lookup(NamedTuple):
    """A lookup that did not finish in its first slice."""

    steps: Steps[None]
    end: asyncio.Future[None]
    """Wakes the queries that wait for it."""


class HealthyInstances(NamedTuple):
    """The instances of a service that are healthy enough to be returned to clients."""

    instances: tuple[Instance, ...]
    tags: frozenset[str]
    """The tags of all these instances, in lower case."""
    tag_parents: frozenset[str]
    """The parent names of the tags that contain a dot: ``2`` for the tag ``v1.2``."""
    mark: object
    """A unique object per read, which serves as the version of results derived from this one."""


class CatalogCache:
    """Cached lookups in the service catalog. Each is computed at most once per catalog version."""

    def __init__(self, *, only_passing: bool, clock: Callable[[], float] = time.monotonic) -> None:
        """Start with an empty cache. ``only_passing`` also excludes instances in the warning state."""
        self._only_passing = only_passing
        self._clock = clock
        self._cache: dict[object, _CacheEntry] = {}
        self._pending: dict[object, _Lookup] = {}
        self._budget = TimeBudget(budget_table.DNS_CATALOG_S, at_least=_STARTS_MIN)
        self._later = WorkQueue(budget_table.DNS_CATALOG_S, is_round_robin=True)
        self._store: ReadableStore | None = None
        self._version: DataVersion | None = None
        self._catalog: CatalogReader | None = None
        self._shortcuts: dict[object, Any] = {}
        """Results that were derived from ``_catalog_version`` alone."""
        self._catalog_version: object = None
        self._is_current = False
        """Whether the results since ``use_store`` were current, and depended only on the catalog."""

    def use_store(self, store: ReadableStore) -> None:
        """Use ``store`` for subsequent lookups. Call this before every query."""
        if store is not self._store:  # the DNS token or its rules have changed
            self.forget()
            self._store, self._version = store, None
        version = store.data_version
        if version != self._version:
            self._version, self._catalog = version, store.catalog()
            catalog_version = (store.catalog_version, store.restored_index)
            if catalog_version != self._catalog_version:
                self._catalog_version = catalog_version
                self._shortcuts.clear()
        self._is_current = True

    def shortcut(self, key: object) -> Any:
        """Return the result that ``add_shortcut`` got, or None if the catalog has changed since."""
        return self._shortcuts.get(key)

    def add_shortcut(self, key: object, result: object) -> None:
        """Cache a result that was derived from the lookups since ``use_store``, unless one was outdated."""
        if self._is_current:
            if len(self._shortcuts) >= _CACHE_ENTRIES_MAX:
                self._shortcuts.clear()
            self._shortcuts[key] = result

    def forget(self) -> None:
        """Clear the cache and cancel all unfinished lookups."""
        self._cache.clear()
        self._shortcuts.clear()
        while self._pending:
            _, lookup = self._pending.popitem()
            lookup.steps.close()
            lookup.end.set_result(None)

    def find[T](self, question: object, version: object, begin: Callable[[], Steps[T]]) -> T:
        """Return a cached result, or compute it.

        Args:
            question: The cache key.
            version: Changes whenever the result may have changed.
            begin: Returns the steps that compute the result.

        Raises:
            Unfinished: The lookup continues in later iterations, and no usable result is cached.
        """
        now = self._clock()
        cached = self._cache.get(question)
        age_s = now - cached.at if cached is not None else 0.0
        if cached is not None and (
            age_s < _FRESH_FACTOR * cached.took_s
            or (cached.version == version and age_s < _CACHE_TTL_S)
        ):
            self._is_current &= cached.version == version
            return cast("T", cached.value)
        lookup = self._pending.get(question)
        if lookup is None:
            steps = self._looking_up(question, version, begin())
            budget = self._budget
            if budget.has_time() and completes(steps, deadline(budget.left_s(), self._clock)):
                return cast("T", self._cache[question].value)
            end = asyncio.get_running_loop().create_future()
            lookup = self._pending[question] = _Lookup(self._continuing(question, steps), end)
            self._later.add(lookup.steps)
        if cached is not None and age_s < _STALE_FACTOR * cached.took_s:
            self._is_current = False
            return cast("T", cached.value)
        raise Unfinished(lookup.end)

    def _continuing(self, question: object, steps: Steps[None]) -> Steps[None]:
        try:
            with suppress(KvnodeError):  # the state was replaced; the waiting queries start again
                yield from steps
        finally:
            if (lookup := self._pending.pop(question, None)) is not None:
                lookup.end.set_result(None)

    def _looking_up(self, question: object, version: object, steps: Steps[Any]) -> Steps[None]:
        """Compute a result and cache it."""
        stopwatch = Stopwatch(self._clock)
        with closing(steps):
            value = yield from stopwatch.timed(steps, _STEPS_PER_CHECK)
        took_s = stopwatch.seconds if question in self._pending else 0.0
        if len(self._cache) >= _CACHE_ENTRIES_MAX:
            self._cache = {key: cached for key, cached in self._cache.items() if cached.took_s}
        if len(self._cache) >= _CACHE_ENTRIES_MAX:
            self._cache.clear()
        self._cache[question] = _CacheEntry(value, version, self._clock(), took_s)

    # -- lookups --------------------------------------------------------------------------------------

    def _read[T](self, question: object, read: Callable[[CatalogReader], Steps[T]]) -> T:
        store = self._store
        assert store is not None, "call use_store first"

        def steps() -> Steps[T]:
            with closing(store.view()) as view:
                return (yield from read(view.catalog()))

        return self.find(question, store.services_version, steps)

    def healthy(self, service: str) -> HealthyInstances:
        """Return the healthy instances of a service. May raise ``Unfinished``."""
        return self._choose(service, service, self._is_healthy)

    def selected(self, selection: Selection) -> HealthyInstances:
        """Return the instances that a prepared query selects. May raise ``Unfinished``."""
        self._is_current = False  # the query is not part of the catalog's version
        return self._choose(selection, selection.service, selection.takes)

    def _choose(
        self, question: object, service: str, is_wanted: Callable[[Instance], bool]
    ) -> HealthyInstances:
        store = self._store
        assert store is not None, "call use_store first"
        viewer, source = service_viewer(store, service), Instances(service, True, _sized)

        def steps() -> Steps[HealthyInstances]:
            found: list[Instance] = []
            tags: set[str] = set()

            def take(instance: Instance) -> None:
                if is_wanted(instance):
                    found.append(instance)
                    tags.update([tag.lower() for tag in instance.service.tags])

            with closing(store.view()) as view:
                yield from read_list(view, viewer, source, take)
            parents = yield from _parents(tags)
            return HealthyInstances(tuple(found), frozenset(tags), parents, object())

        return self.find(("service", question), list_version(store, viewer, source), steps)

    def _is_healthy(self, instance: Instance) -> bool:
        states = {check.status for check in instance.checks}
        return states <= {PASSING} if self._only_passing else CRITICAL not in states

    def node(self, name: str) -> Node | None:
        """Return a node by name, or None."""
        assert self._catalog is not None, "call use_store first"
        return self._catalog.node(name)

    def node_parents(self) -> frozenset[str]:
        """Return the parent names of nodes whose name contains a dot. May raise ``Unfinished``."""

        def read(catalog: CatalogReader) -> Steps[frozenset[str]]:
            return _parents(node.name if node else "" for node in catalog.each_node())

        return self._read("node parents", read)

    def query_parents(self, store: ReadableStore) -> frozenset[str]:
        """Return the parent names of prepared queries. ``store`` must not be filtered by ACLs.

        May raise ``Unfinished``.
        """

        def steps() -> Steps[frozenset[str]]:
            with closing(store.view()) as view:
                rows = read_acl_rows(view, QUERY_NAME_KIND)
                return (yield from _parents(row.row_id for row in rows))

        return self.find("query parents", read_query_index(store.engine.get), steps)

    def owner_of(self, address: str) -> str:
        """Return the name of the node, or else the service, that has an address, or an empty string.

        May raise ``Unfinished``.
        """
        return self._read("addresses", _read_addresses).get(address, "")


def _sized(instance: Instance, _options: None) -> Sized:
    return instance, 3 * len(repr(instance))


def _parents(names: Iterable[str]) -> Steps[frozenset[str]]:
    """Return the lower-case suffixes that follow a dot in any of the names."""
    parents: set[str] = set()
    for name in names:
        if len(name) <= _NAME_CHARACTERS_MAX:
            while name := name.partition(".")[2]:
                parents.add(name.lower())
        yield
    return frozenset(parents)


def _read_addresses(catalog: CatalogReader) -> Steps[dict[str, str]]:
    found: dict[str, str] = {}
    for node in catalog.each_node():
        if node is not None:
            found.setdefault(node.address, f"{node.name}.node")
        yield
    for service in catalog.each_service():
        if service is not None:
            found.setdefault(service.address, f"{service.name}.service")
        yield
    return found
