"""The cached list of service names. After a change, only the instances of that service are read again."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.cache.watches import SERVICE_NAMES
from kvnode.server.core.store.encoding.catalog import (
    Node,
    Service,
    decode_service,
    fold,
    packed_name_and_tags,
)
from kvnode.server.core.store.encoding.records import SERVICES, key_range
from kvnode.server.core.store.lists.sources import Add, Reread, Sized
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

Spellings = dict[str, dict[str, None]]
"""Maps names that differ only in letter case to their tags, in the order of first use."""

_SPELLING_BYTES: Final = 450
_TAG_BYTES: Final = 90
"""The memory of a spelling and of a tag, in addition to their characters."""
_SEEN_BYTES_MAX: Final = 4 * 1024 * 1024
_SEEN_BYTES: Final = 100
"""The memory limit of ``_Distinct``, and the memory of an item in addition to its bytes."""


class _Distinct:
    """Recognizes the instances that repeat the name and the tags of an earlier one, as most do."""

    def __init__(self) -> None:
        self._seen: set[bytes] = set()
        self._bytes = 0

    def is_new(self, record: bytes) -> bool:
        packed = packed_name_and_tags(record)
        if packed in self._seen:
            return False
        if self._bytes < _SEEN_BYTES_MAX:
            self._seen.add(packed)
            self._bytes += _SEEN_BYTES + len(packed)
        return True


def _distinct_services(view: View) -> Iterator[Service | None]:
    """Yield an instance for each combination of name and tags. The ACLs of an instance depend on its name."""
    start, stop = key_range(SERVICES, b"")
    for row in view.each_candidate(start, stop, _Distinct().is_new):
        yield None if row is None else decode_service(row[0], row[1])


class ServiceNames(NamedTuple):
    """The names of all services, with the tags of their instances."""

    takes: Callable[[Service, Node | None], bool] | None
    """Filters the instances; None includes all of them. A hidden node is passed to the filter as None."""

    def watched(self) -> bytes:
        """See ``ItemSource``."""
        return SERVICE_NAMES

    def table_index(self, store: ReadableStore) -> int:
        """See ``ItemSource``."""
        return store.services_version.index

    def load(self, view: View, add: Add) -> Steps[int]:
        """See ``ItemSource``."""
        services = _distinct_services(view) if self.takes is None else view.catalog().each_service()
        items = yield from self._collecting(view, services)
        for key in sorted(items):
            add(key, _sized(items[key]))
            yield
        return 0

    def reread(self, view: View, raw: bytes) -> Steps[Reread]:
        """See ``ItemSource``."""
        yield
        key = raw[len(SERVICE_NAMES) :]
        services = view.catalog().each_service_named(None, key.decode("utf-8", "surrogateescape"))
        items = yield from self._collecting(view, services)
        return key, _sized(items[key]) if key in items else None, 0

    def own_index(self, view: View, highest: int) -> int:
        """See ``ItemSource``."""
        return 0

    def _collecting(
        self, view: View, services: Iterator[Service | None]
    ) -> Steps[dict[bytes, Spellings]]:
        items: dict[bytes, Spellings] = {}
        catalog, takes = view.catalog(), self.takes
        node: Node | None = None
        for service in services:
            yield
            if service is None:
                continue
            if takes is not None:
                if node is None or node.name != service.node:
                    node = catalog.node(service.node)
                if not takes(service, node):
                    continue
            tags = items.setdefault(fold(service.name), {}).setdefault(service.name, {})
            tags.update(dict.fromkeys(service.tags))
        return items


def _sized(item: Spellings) -> Sized:
    size = 0
    for name, tags in item.items():
        size += _SPELLING_BYTES + len(name) + _TAG_BYTES * len(tags) + sum(map(len, tags))
    return item, size
