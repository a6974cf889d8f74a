"""Transaction operations on nodes, services and checks. They behave like the commands in ``catalog``."""

from __future__ import annotations

from contextlib import closing

from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.catalog_reads import CatalogReader
from kvnode.store.commands.catalog import Deregister, Register
from kvnode.store.commands.catalog_apply import RegistrationError, deregister, register_in
from kvnode.store.encoding.catalog import (
    AnyRecord,
    Check,
    Node,
    Record,
    Service,
    decode_node,
    fold,
    folded_id,
)
from kvnode.store.encoding.records import NODES, find, key_range


def find_record(catalog: CatalogReader, wanted: AnyRecord) -> Record | None:
    """Return the stored record with the same name or ID as ``wanted``, or None."""
    match wanted.one:
        case Node() as node:
            return catalog.node(node.name)
        case Service() as service:
            return catalog.service(service.node, service.service_id)
        case Check() as check:
            return catalog.check(check.node, check.check_id)


def find_by_id(batch: Batch, node_id: str, ids: dict[bytes, bytes]) -> Steps[Node | None]:
    """Return the first node, in name order, that has this ID, ignoring case.

    ``ids`` caches the raw keys of all nodes by ID, so that repeated lookups need only one scan. The
    caller must clear it after changing a node.
    """
    if not ids:
        with closing(batch.scan(*key_range(NODES, b""))) as rows:
            for raw, record in rows:
                folded = folded_id(record)
                ids[folded] = min(raw, ids.get(folded, raw))  # a batch scan is not sorted
                yield
    found = ids.get(fold(node_id))
    return None if found is None else find(batch.get, found, decode_node)


def as_register(wanted: AnyRecord) -> Register:
    """Return the ``Register`` command that is equivalent to setting a record."""
    match wanted.one:
        case Node() as node:
            return Register(node.name, node)
        case Service() as service:
            return Register(service.node, service=service)
        case Check() as check:
            return Register(check.node, checks=(check,))


def as_deregister(wanted: AnyRecord) -> Deregister:
    """Return the ``Deregister`` command that is equivalent to deleting a record."""
    match wanted.one:
        case Node() as node:
            return Deregister(node.name)
        case Service() as service:
            return Deregister(service.node, service_id=service.service_id)
        case Check() as check:
            return Deregister(check.node, check_id=check.check_id)


def set_record(batch: Batch, index: int, wanted: AnyRecord) -> Steps[str]:
    """Write a record and return "", or return an error message. A failure can leave partial writes."""
    try:
        yield from register_in(batch, index, as_register(wanted))
    except RegistrationError as error:
        return error.reason
    return ""


def delete_record(batch: Batch, index: int, wanted: AnyRecord) -> Steps[None]:
    """Delete a record, if it exists, and everything that depends on it."""
    yield from deregister(batch, index, as_deregister(wanted))
