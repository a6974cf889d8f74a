"""The registry as the DNS server reads it: a little at a time, and what was found is kept until it changes.

Reading the thousands of instances of a large service takes longer than one turn of the event loop may. So it
goes on in later turns; meanwhile questions get what was found before, or wait where that is too old.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final, NamedTuple, TypeVar, cast

from kvnode.catalog.prepared_queries import Selection
from kvnode.errors import KvnodeError
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import Share, deadline
from kvnode.scheduling.steps import UNLIMITED, Steps, take_share
from kvnode.store.catalog_reads import Instance, Registry
from kvnode.store.encoding.catalog import CRITICAL, PASSING, Node
from kvnode.store.readable import Moment, ReadableStore

T = TypeVar("T")

_BEGUN_MIN: Final = 4
"""So many pieces take their first steps in a turn however late it is: what a simple question needs."""
_STEPS: Final = 32
"""So many steps lie between two looks at the clock."""
_FRESH: Final = 10
"""What took several turns to find out holds for so many times as long although something has changed: else
a large service whose checks change all the time would take a good part of this node's time."""
_USABLE: Final = 20
"""For so many times as long it is used while it is found out anew; after that, questions wait."""
_KEPT_S: Final = 30.0
"""For so long it holds if nothing changes."""
_KEPT_MAX: Final = 2_000


class Unfinished(Exception):
    """What was asked for takes more than one turn of the loop."""

    def __init__(self, end: asyncio.Future[None]) -> None:
        """``end`` comes when it is worth asking again."""
        super().__init__()
        self.end = end


class _Kept(NamedTuple):
    value: Any
    version: object
    at: float
    took_s: float
    """0: it was done in one turn."""


class _Work:
    """Something that is being found out."""

    __slots__ = ("end", "steps", "took_s", "value", "version")

    def __init__(self, version: object, steps: Steps[Any]) -> None:
        self.version = version
        self.steps = steps
        self.took_s = 0.0
        self.value: Any = None
        self.end: asyncio.Future[None] | None = None

    def advance(self, clock: Callable[[], float], time_s: float) -> bool:
        """Go on for some time; True: it is done."""
        began = clock()
        try:
            take_share(self.steps, UNLIMITED, deadline(time_s, clock), _STEPS)
        except StopIteration as end:
            self.value = end.value
            return True
        finally:
            self.took_s += clock() - began
        return False

    def finish(self) -> None:
        """Tell whoever waits."""
        if self.end is not None:
            self.end.set_result(None)


class Healthy(NamedTuple):
    """The instances of a service that may be given to clients."""

    instances: tuple[Instance, ...]
    tags: frozenset[str]
    """All that they have, in lower case."""
    mark: object
    """Another one each time that they are read."""


class Catalog:
    """Reads of a store, each made once for each state of the registry."""

    def __init__(self, *, only_passing: bool, clock: Callable[[], float] = time.monotonic) -> None:
        """Know nothing yet; ``only_passing`` leaves out instances with a warning."""
        self._only_passing = only_passing
        self._clock = clock
        self._kept: dict[object, _Kept] = {}
        self._under_way: dict[object, _Work] = {}
        """What goes on in later turns, in order."""
        self._turn: asyncio.Handle | None = None
        """The next one for it."""
        self._share = Share(budget_table.DNS_CATALOG_S, at_least=_BEGUN_MIN)
        self._later = Share(budget_table.DNS_CATALOG_S)
        """For what goes on."""
        self._store: ReadableStore | None = None
        self._moment: Moment | None = None
        self._version = -1
        self._registry: Registry | None = None

    def look_at(self, store: ReadableStore) -> None:
        """Read from this store from now on."""
        if store is not self._store:  # other access rules show another one
            self.forget()
            self._store, self._moment = store, None
        moment = store.moment
        if moment != self._moment:
            self._moment, self._registry = moment, store.registry()
            self._version = self._registry.newest_index()

    def forget(self) -> None:
        """Forget everything, and read nothing on."""
        self._kept.clear()
        for work in self._under_way.values():
            work.steps.close()
            work.finish()
        self._under_way.clear()

    def find(self, question: object, version: object, begin: Callable[[], Steps[T]]) -> T:
        """Return what is known, or find it out.

        Args:
            question: What is asked for.
            version: Another one when the answer may have changed.
            begin: Begins to find out.

        Raises:
            Unfinished: It takes longer.
        """
        now = self._clock()
        kept = self._kept.get(question)
        age_s = now - kept.at if kept is not None else 0.0
        if kept is not None and (
            age_s < _FRESH * kept.took_s or (kept.version == version and age_s < _KEPT_S)
        ):
            return cast("T", kept.value)
        work = self._under_way.get(question)
        if work is None:
            work = _Work(version, begin())
            if self._share.has_time() and work.advance(self._clock, self._share.left_s()):
                self._keep(question, work, 0.0)
                return cast("T", work.value)
            self._under_way[question] = work
            self._go_on_later()
        if kept is not None and age_s < _USABLE * kept.took_s:
            return cast("T", kept.value)
        if work.end is None:
            work.end = asyncio.get_running_loop().create_future()
        raise Unfinished(work.end)

    def _go_on_later(self) -> None:
        if self._turn is None:
            self._turn = asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        """Give one turn to the work that has waited longest."""
        self._turn = None
        if not self._under_way:
            return
        question = next(iter(self._under_way))
        work = self._under_way.pop(question)
        is_done = True
        try:
            is_done = work.advance(self._clock, self._later.left_s())
            if is_done:
                self._keep(question, work, work.took_s)
        except KvnodeError:
            pass  # the state was replaced meanwhile: whoever waits begins anew
        finally:
            if is_done:
                work.finish()
            else:
                self._under_way[question] = work
            self._go_on_later()

    def _keep(self, question: object, work: _Work, took_s: float) -> None:
        if len(self._kept) >= _KEPT_MAX:
            self._kept = {one: kept for one, kept in self._kept.items() if kept.took_s}
        if len(self._kept) >= _KEPT_MAX:
            self._kept.clear()
        self._kept[question] = _Kept(work.value, work.version, self._clock(), took_s)

    # -- what is read ---------------------------------------------------------------------------------

    def _read(self, question: object, read: Callable[[Registry], Steps[T]]) -> T:
        store = self._store
        assert store is not None, "look_at comes first"

        def begin() -> Steps[T]:
            with closing(store.view()) as view:
                return (yield from read(view.registry()))

        return self.find(question, self._version, begin)

    def healthy(self, service: str) -> Healthy:
        """Return the instances of a service whose checks allow it; raises as ``find``."""
        return self._choose(service, service, self._is_healthy)

    def selected(self, selection: Selection) -> Healthy:
        """Return the instances that a prepared query finds; raises as ``find``."""
        return self._choose(selection, selection.service, selection.takes)

    def _choose(
        self, question: object, service: str, is_wanted: Callable[[Instance], bool]
    ) -> Healthy:
        def read(registry: Registry) -> Steps[Healthy]:
            found = []
            tags: set[str] = set()
            for instance in registry.each_instance(service, checks=True):
                if instance is not None and is_wanted(instance):
                    found.append(instance)
                    tags.update([tag.lower() for tag in instance.service.tags])
                yield
            return Healthy(tuple(found), frozenset(tags), object())

        return self._read(("service", question), read)

    def _is_healthy(self, instance: Instance) -> bool:
        states = {check.status for check in instance.checks}
        return states <= {PASSING} if self._only_passing else CRITICAL not in states

    def node(self, name: str) -> Node | None:
        """Return a node, or None."""
        assert self._registry is not None, "look_at comes first"
        return self._registry.node(name)

    def owner_of(self, address: str) -> str:
        """Return the name of the node with an address, else of the service; empty: nobody has it.

        Raises as ``find``.
        """
        return self._read("addresses", _read_addresses).get(address, "")


def _read_addresses(registry: Registry) -> Steps[dict[str, str]]:
    found: dict[str, str] = {}
    for node in registry.each_node():
        if node is not None:
            found.setdefault(node.address, f"{node.name}.node")
        yield
    for service in registry.each_service():
        if service is not None:
            found.setdefault(service.address, f"{service.name}.service")
        yield
    return found
