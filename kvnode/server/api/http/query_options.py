"""The query options that every read under ``/v1`` shares."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from multidict import istr

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.parameters import CONSISTENT, DC, INDEX, MAX_STALE, PRETTY, STALE, WAIT
from kvnode.server.api.http.query_string import parse_query
from kvnode.server.replication.replica.facade import Consistency

_NAMESPACE: Final = istr("X-Consul-Namespace")
_PARTITION: Final = istr("X-Consul-Partition")
WAIT_DEFAULT_S = 300.0
WAIT_MAX_S = 600.0
_CACHED_QUERY_BYTES_MAX: Final = 128
_CACHED_QUERIES_MAX: Final = 256


class QueryOptions(NamedTuple):
    """A parsed query string."""

    values: dict[str, list[str]]
    """All parameters. The dictionary is shared between requests and must not be modified."""
    consistency: Consistency
    effective: bytes
    """The value of ``X-Consul-Effective-Consistency``: ``leader``, ``consistent`` or ``stale``."""
    max_stale_ms: float
    """The maximum staleness of a stale read; 0 means unlimited."""
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """The read blocks until its index exceeds this; 0 means that it does not block."""
    wait_s: float
    """The timeout of a blocking query. An absent, zero or negative value selects the default."""
    pretty: bool
    error: str = ""
    """The error message if the read options are invalid. The other options then have their defaults."""
    enterprise: str = ""
    """The error message if the query uses an option that only Consul Enterprise has."""

    def fresh(self) -> QueryOptions:
        """Return these options with default consistency, to repeat a stale read with up-to-date data."""
        return self._replace(consistency=Consistency.DEFAULT, effective=b"leader", max_stale_ms=0.0)

    def validated(self) -> QueryOptions:
        """Validate the read options and return them.

        Raises:
            ApiError: A consistency or blocking option is invalid.
        """
        if self.error:
            raise ApiError(400, self.error)
        return self

    def check_datacenter(self, datacenter: str) -> None:
        """Check the ``dc`` parameter.

        Raises:
            ApiError: It names a datacenter other than ``datacenter``.
        """
        if (DC.text(self) or datacenter).lower() != datacenter.lower():
            raise ApiError(500, "No path to datacenter")


def parse_options(raw: bytes) -> QueryOptions:
    """Parse a query string. Short ones are cached, because clients repeat a few of them."""
    if not raw:
        return NO_OPTIONS
    options = _CACHE.get(raw)
    if options is None:
        options = _parse(raw)
        if len(raw) <= _CACHED_QUERY_BYTES_MAX:
            if len(_CACHE) >= _CACHED_QUERIES_MAX:
                _CACHE.clear()
            _CACHE[raw] = options
    return options


def size_of(options: QueryOptions) -> int:
    """Estimate the memory of parsed options, and of one copy of their values, in bytes."""
    texts = [text for name, values in options.values.items() for text in (name, *values)]
    return 400 + sum([160 + 8 * len(text) for text in texts])


def _parse(raw: bytes) -> QueryOptions:
    values = parse_query(raw)
    given = QueryOptions(values, Consistency.DEFAULT, b"leader", 0.0, 0, WAIT_DEFAULT_S, False)
    try:
        return _with_read_options(given)
    except ApiError as error:
        return given._replace(error=str(error), enterprise=namespace_error(values))


def _with_read_options(given: QueryOptions) -> QueryOptions:
    """Parse in Consul's order, so that the same error is reported if there are several."""
    max_stale_ms = max(0, MAX_STALE.parse(given) or 0) / 1e6
    stale, consistent = STALE.is_given(given) or max_stale_ms > 0, CONSISTENT.is_given(given)
    if consistent and (stale or "cached" in given.values):
        name = "stale" if stale else "cached"
        raise ApiError(400, f"Cannot specify ?{name} with ?consistent, conflicting semantics.")
    wait_s = (WAIT.parse(given) or 0) / 1e9
    consistency, effective = Consistency.DEFAULT, b"leader"
    if stale:
        consistency, effective = Consistency.STALE, b"stale"
    elif consistent:
        consistency, effective = Consistency.CONSISTENT, b"consistent"
    return QueryOptions(
        given.values,
        consistency,
        effective,
        max_stale_ms,
        INDEX.parse(given) or 0,
        min(wait_s, WAIT_MAX_S) if wait_s > 0 else WAIT_DEFAULT_S,
        PRETTY.is_given(given),
        enterprise=namespace_error(given.values),
    )


def namespace_error(values: dict[str, list[str]], allowed: str = "") -> str:
    """Return the error for a namespace or partition parameter other than ``allowed``, or an empty string."""
    for name, feature in (("ns", "Namespaces are"), ("partition", "Partitions are")):
        if values.get(name, [""])[0] not in ("", allowed):
            return (
                f'Bad request: Invalid query parameter: "{name}" - '
                f"{feature} a Consul Enterprise feature"
            )
    return ""


def names_namespace(headers: Mapping[str, str]) -> bool:
    """Whether a header names a namespace or a partition, which may be the default one."""
    return _NAMESPACE in headers or _PARTITION in headers


def reject_namespace(headers: Mapping[str, str]) -> None:
    """Reject a header that selects a namespace or a partition. ``QueryOptions.enterprise`` covers the query.

    Raises:
        ApiError: A header names a namespace or a partition other than the default.
    """
    if not names_namespace(headers):
        return
    for header, feature in ((_NAMESPACE, "Namespaces"), (_PARTITION, "Partitions")):
        value = headers.get(header)
        if value and value != "default":
            reason = f"{feature} are a Consul Enterprise feature"
            raise ApiError(400, f'Bad request: Invalid header: "{header}" - {reason}')


_CACHE: Final[dict[bytes, QueryOptions]] = {}
NO_OPTIONS: Final = QueryOptions({}, Consistency.DEFAULT, b"leader", 0.0, 0, WAIT_DEFAULT_S, False)
"""The options of an empty query string."""
LOCAL = NO_OPTIONS._replace(consistency=Consistency.LOCAL, effective=b"stale")
"""The options for reading this node's local state."""
