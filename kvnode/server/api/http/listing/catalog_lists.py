"""List queries for the instances, nodes and checks whose items the read cache keeps."""

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http.listing.json_stream import ARRAY, PRETTY_ARRAY, Body
from kvnode.server.api.http.messages import dump_json
from kvnode.server.core.acl.viewers import catalog_viewer, service_viewer
from kvnode.server.core.catalog.filters import Filter
from kvnode.server.core.catalog.serializers import Json
from kvnode.server.core.store.cache.read_cache import DataVersion
from kvnode.server.core.store.lists.reading import list_version, read_list
from kvnode.server.core.store.lists.sources import Instances, Records, Sized
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.view import View

_DOCUMENT_FACTOR: Final = 5
"""An item that includes its document uses about this multiple of its encoded size."""


class Encoding(NamedTuple):
    """The options of ``encode_item``."""

    document: Callable[[Any, Any], Json | None]
    """Returns the JSON form of a record, or None if it does not meet ``criteria``."""
    criteria: Hashable
    keeps_document: bool
    """Whether the item is the pair of the document and its bytes, so that filters can be applied to it."""


def encode_item(record: Any, encoding: Encoding) -> Sized | None:
    """Return the cached item of an instance, a node or a check, or None if it is not listed."""
    document = encoding.document(record, encoding.criteria)
    if document is None:
        return None
    item = dump_json(document)
    if encoding.keeps_document:
        return (document, item), _DOCUMENT_FACTOR * len(item)
    return item, len(item)


class CatalogList:
    """A list query. Queries with equal sources and ``question`` values share a response."""

    def __init__(
        self,
        source: Instances | Records,
        question: Hashable,
        describe: Callable[[View], tuple[int, str]],
        passes: tuple[Filter, ...],
        *,
        pretty: bool,
    ) -> None:
        """``describe`` returns the index and the summary of the read.

        The response lists the items that pass the first filter of ``passes``, then those that pass the
        second, and so on. Without filters it lists all items, which then do not include their documents.
        """
        self._source = source
        self._describe = describe
        self._passes = passes
        self._pretty = pretty
        self._identity = (source, question, pretty)
        self._hash = hash(self._identity)

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, CatalogList) and self._identity == other._identity

    def __repr__(self) -> str:
        # The cache counts this length. It counts the source once per list.
        return repr(self._identity[1])

    def data_version(self, store: ReadableStore) -> DataVersion:
        """Return the version of the list."""
        return list_version(store, self._viewer(store), self._source)

    def _viewer(self, at: ReadableStore | View) -> Hashable:
        source = self._source
        return (
            service_viewer(at, source.name) if isinstance(source, Instances) else catalog_viewer(at)
        )

    def begin(self, view: View, bytes_max: int) -> tuple[Body, Steps[int]]:
        """Return an empty body and the steps that fill it."""
        body = Body(bytes_max, PRETTY_ARRAY if self._pretty else ARRAY, "ask for less of it")
        index, body.summary = self._describe(view)
        body.stride = 1  # one item may have hundreds of checks, or be expensive to filter
        viewer, source = self._viewer(view), self._source
        reads = [read_list(view, viewer, source, _adder(body, each)) for each in self._passes]
        return body, _steps(
            index, reads or [read_list(view, viewer, source, body.add, body.add_all)]
        )


def _adder(body: Body, matches: Filter) -> Callable[[tuple[Json, bytes]], None]:
    return lambda item: body.add(item[1]) if matches(item[0]) else None


def _steps(index: int, reads: list[Steps[int]]) -> Steps[int]:
    for steps in reads:
        yield from steps
    return index
