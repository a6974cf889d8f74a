"""Transaction operations on nodes, services and checks. They behave like the commands in ``catalog``."""

from contextlib import closing

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.catalog import as_deregister, as_register
from kvnode.server.core.store.commands.catalog_apply import (
    RegistrationError,
    deregister,
    register_in,
)
from kvnode.server.core.store.encoding.catalog import AnyRecord, Node, decode_node, fold, folded_id
from kvnode.server.core.store.encoding.records import NODES, find, key_range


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
