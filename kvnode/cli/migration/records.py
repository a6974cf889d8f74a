"""Compares two JSON records field by field. A field that no list here names blocks the switch."""

from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from kvnode.cli.migration.findings import MigrationFinding, note, problem

Record = Mapping[str, Any]
"""An object of the HTTP API. It stays untyped, so that fields which kvnode does not know are compared too."""


class Exceptions(NamedTuple):
    """The fields of one kind of record that do not block, as patterns of dotted paths."""

    excluded: tuple[str, ...] = ()
    noted: tuple[str, ...] = ()


_INDEXES: Final = ("CreateIndex", "ModifyIndex")
"""They differ in the catalog, because instances are registered in each cluster."""

ACL_OBJECT: Final = Exceptions(
    excluded=(
        "SecretID",  # it may be hidden, and must not be printed; another secret means another CreateIndex
        "Hash",  # each program has its own algorithm
        "Policies.*.Name",  # links are compared by ID
        "Roles.*.Name",
        "TemplatedPolicies.*.TemplateID",  # follows from the template's name
    ),
    noted=("CreateTime", "Legacy", "TokenNameFormat"),
)
QUERY: Final = Exceptions()
SESSION: Final = Exceptions(excluded=("Checks.*", "NodeChecks.*"))  # the restore removes serfHealth
NODE: Final = Exceptions(
    excluded=(
        *_INDEXES,
        "ID",  # each agent generates its own
        "Datacenter",  # compared as a setting
        "Meta.consul-*",  # describes Consul itself
    ),
    noted=("TaggedAddresses.*", "Locality.*"),
)
SERVICE: Final = Exceptions(
    excluded=(*_INDEXES, "ID", "Address", "Tags.*"),  # ``services`` compares the last three
    noted=("Locality.*",),
)
CHECK: Final = Exceptions(
    excluded=(
        *_INDEXES,
        "Output",  # changes with each result
        "Node",  # this field and the next two are compared for the instance
        "Service*",
        "Status",
    ),
    noted=("Name", "Notes", "Interval", "Timeout", "Definition.OutputMaxSize"),
)


def compare_records(
    label: str, consul: Record | None, kvnode: Record | None, exceptions: Exceptions
) -> Iterator[MigrationFinding]:
    """Name the fields that differ, without their values. None stands for a missing record."""
    if consul == kvnode:
        return
    if consul is None or kvnode is None:
        yield problem(describe_difference(label, consul, kvnode))
        return
    theirs = dict(_leaves(consul))
    ours = dict(_leaves(kvnode))
    blocking = []
    noted = []
    for path in sorted(theirs.keys() | ours.keys()):
        if theirs.get(path) == ours.get(path) or _matches(path, exceptions.excluded):
            continue
        is_added_metadata = path.startswith("Meta.") and path not in theirs
        if is_added_metadata or _matches(path, exceptions.noted):
            noted.append(path)
        else:
            blocking.append(path)
    if blocking:
        yield problem(f"{label} differs in {', '.join(blocking)}")
    if noted:
        yield note(f"{label} differs in {', '.join(noted)}")


def describe_difference(label: str, in_consul: object, in_kvnode: object) -> str:
    """Describe an object that differs. None stands for its absence from a cluster."""
    if in_kvnode is None:
        return f"{label} is only in Consul"
    return f"{label} is only in kvnode" if in_consul is None else f"{label} differs"


def _matches(path: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)


def _leaves(value: object, *path: str) -> Iterator[tuple[str, object]]:
    """Yield each scalar with its path. Zero values are omitted, as they are by some versions of Consul."""
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield from _leaves(inner, *path, name)
    elif isinstance(value, list):
        for position, inner in enumerate(value):
            yield from _leaves(inner, *path, str(position))
    elif path[:-1] == ("Meta",) or (value and not _is_default_tenant(path[-1], value)):
        yield ".".join(path), value


def _is_default_tenant(name: str, value: object) -> bool:
    return name in ("Namespace", "Partition") and value == "default"
