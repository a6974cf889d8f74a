"""The scopes of Consul Enterprise: namespaces and partitions. kvnode has one scope, so it merges them."""

from collections.abc import Iterable
from typing import Final

DEFAULT_SCOPE: Final = "the default namespace"
_NAMED_MAX: Final = 5


def scope_name(namespace: str, partition: str) -> str:
    """Name a scope for messages. Two spellings of the same scope get the same name."""
    namespace, partition = namespace.lower() or "default", partition.lower() or "default"
    name = DEFAULT_SCOPE if namespace == "default" else f"the namespace {namespace[:64]!r}"
    return name if partition == "default" else f"{name} of the partition {partition[:64]!r}"


def require_mergeable(entries: Iterable[tuple[str, str, object]]) -> None:
    """Check entries of key, scope and content. Within a scope, a key's last entry counts.

    Raises:
        ValueError: A key has different contents in two scopes, so merging them would lose one.
    """
    contents = {(key, scope): content for key, scope, content in entries}
    first_scopes: dict[str, str] = {}
    for (key, scope), content in contents.items():
        first = first_scopes.setdefault(key, scope)
        if contents[key, first] != content:
            raise ValueError(
                f"the key {key!r} differs between {first} and {scope}, but kvnode has no namespaces or "
                "partitions; export each from Consul to a file of its own, and import each file with its "
                "own --prefix"
            )


class MergedScopes:
    """Collects the scopes of an input, other than the default one, for a warning."""

    def __init__(self) -> None:
        self._names: set[str] = set()

    def add(self, scope: str) -> None:
        """Record a result of ``scope_name``. Only the first few are retained."""
        if scope != DEFAULT_SCOPE and len(self._names) <= _NAMED_MAX:
            self._names.add(scope)

    def warning(self) -> str:
        """Return the warning, or an empty string if the input has only the default scope."""
        if not self._names:
            return ""
        names = ", ".join(sorted(self._names)[:_NAMED_MAX])
        more = " and others" if len(self._names) > _NAMED_MAX else ""
        return f"kvnode has no namespaces or partitions, so it does not separate the data of {names}{more}"
