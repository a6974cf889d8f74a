"""The list query for the service names with their tags."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.listing.json_stream import Document, Items
from kvnode.server.core.acl.viewers import catalog_viewer
from kvnode.server.core.catalog.filters import Filter
from kvnode.server.core.catalog.serializers import instance_json
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.catalog_reads import CatalogReader, Instance
from kvnode.server.core.store.encoding.catalog import Node, Pairs, Service
from kvnode.server.core.store.lists.reading import list_version, read_list
from kvnode.server.core.store.lists.service_names import ServiceNames, Spellings
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

IndexOf = Callable[[CatalogReader], int]


@dataclass(frozen=True, slots=True)
class InstanceCriteria:
    """Selects the instances whose names and tags are listed. Equal criteria share a cached list."""

    datacenter: str
    node_meta: Pairs
    expression: str
    matches: Filter | None = field(compare=False, repr=False)
    """The compiled ``expression``."""

    def __call__(self, service: Service, node: Node | None) -> bool:
        """Return whether an instance meets the criteria."""
        # A hidden node does not hide the names of its services. A filter sees it without any data.
        if node is None:
            node, service = Node("", "", ""), service._replace(node="")
        return set(self.node_meta) <= set(node.meta) and (
            self.matches is None
            or self.matches(instance_json(Instance(node, service, ()), self.datacenter))
        )


def service_names_query(source: ServiceNames, index_of: IndexOf, *, pretty: bool) -> Document:
    """Return the query. ``index_of`` gives the index of the read, and must be equal for equal sources."""
    return Document(source, partial(_read, source, index_of), pretty, partial(_version, source))


def _version(source: ServiceNames, store: ReadableStore) -> DataVersion:
    return list_version(store, catalog_viewer(store), source)


def _read(source: ServiceNames, index_of: IndexOf, view: View) -> tuple[int, Items]:
    tags: Spellings = {}
    steps = read_list(view, catalog_viewer(view), source, tags.update)
    return index_of(view.catalog()), Items(_sorted(steps, tags), named=True)


def _sorted(steps: Steps[int], tags: Spellings) -> Iterator[tuple[str, list[str]] | None]:
    """Run the steps that fill ``tags``, and yield its items in case-sensitive order."""
    for _ in steps:
        yield None
    for name in sorted(tags):
        yield name, list(tags[name])
