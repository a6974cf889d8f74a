"""The catalog node that holds the cluster's own services and sessions (decision 0018).

Two records in table ``p`` belong to it: the members that serve the cluster's address, and the servers that
run its probes.
"""

from collections.abc import Callable
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.catalog_rows import advance_index, by_service_key, put_record
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CLUSTER_NODE,
    MEMBER_CHECK,
    MEMBER_SERVICE,
    NODE_INDEX,
    PASSING,
    Check,
    Node,
    check_key,
    node_key,
    with_indexes,
)
from kvnode.server.core.store.encoding.records import MARK_BYTES, PARAMETERS, marked
from kvnode.server.core.store.encoding.results import pack, unpack
from kvnode.server.core.store.encoding.validation import NonEmptyName
from kvnode.server.core.store.results import Result

CLUSTER_HEALTH: Final = Check(
    CLUSTER_NODE,
    MEMBER_CHECK,
    "Serf Health Status",
    PASSING,
    output="The cluster owns these services, so they depend on no single node",
    is_local=True,
)
"""The check that sessions are bound to by default. It never fails."""
_FRONT_NODES_KEY: Final = PARAMETERS + b"front-nodes"
_PROBERS_KEY: Final = PARAMETERS + b"probers"
_VERSION: Final = 1

_Get = Callable[[bytes], bytes | None]


def ensure_cluster_node(batch: Batch, index: int) -> None:
    """Create the cluster's node if it is missing and the feature level allows it."""
    raw = node_key(CLUSTER_NODE)
    if batch.get(raw) is not None or read_level(batch.get) < Feature.CLUSTER_NODE.level:
        return
    # A restore tells by the ID whether an archive has this cluster's services or another's.
    servers = CatalogReader(batch).instances(MEMBER_SERVICE, checks=True)
    seed = pack((index, tuple([server.node.node_id for server in servers])))
    digits = blake2b(seed, digest_size=16).hexdigest()
    node_id = "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
    address = ""
    if servers and read_level(batch.get) >= Feature.INITIAL_CLUSTER_ADDRESS.level:
        # A handler cannot read ``cluster_hosts``, so the leader completes the record (``cluster_record``).
        healthy = [each for each in servers if all(one.status == PASSING for one in each.checks)]
        address = (healthy or servers)[0].node.address
    put_record(batch, raw, with_indexes(Node(node_id, CLUSTER_NODE, address), index, index))
    health = with_indexes(CLUSTER_HEALTH, index, index)
    put_record(batch, check_key(CLUSTER_NODE, MEMBER_CHECK), health)
    batch.overlay[by_service_key(health)] = b""
    advance_index(batch, index, NODE_INDEX)
    advance_index(batch, index, CHECK_INDEX)


def read_front_nodes(get: _Get) -> dict[str, bool]:
    """Return the members that serve the cluster's address, and whether each has finished its handover."""
    return dict(read_items(get, _FRONT_NODES_KEY))


def add_front_node(batch: Batch, name: str, *, has_finished: bool) -> None:
    """Record a member that serves the cluster's address, and drop those that have left the catalog."""
    nodes = {
        each: is_done
        for each, is_done in read_front_nodes(batch.get).items()
        if batch.get(node_key(each)) is not None
    }
    nodes[name] = has_finished
    write_items(batch, _FRONT_NODES_KEY, tuple(sorted(nodes.items())))


@since(Feature.CLUSTER_NODE)
class SetProbers(NamedTuple):
    """Name the servers that share the probes of the cluster's checks. Result: True."""

    names: tuple[NonEmptyName, ...]


@applies(SetProbers, 14, INTERNAL)
def set_probers(batch: Batch, index: int, command: SetProbers) -> Result:
    """Store the servers that run the cluster's probes."""
    write_items(batch, _PROBERS_KEY, command.names)
    return Result(True, index)


def read_probers(get: _Get) -> tuple[str, ...]:
    """Return the names of the servers that run the cluster's probes."""
    return read_items(get, _PROBERS_KEY)


def write_items(batch: Batch, raw: bytes, items: tuple[Any, ...]) -> None:
    """Store a tuple as a record of table ``p``."""
    batch.put(raw, marked(raw, bytes((_VERSION,)) + pack(items)), batch.get(raw))


def read_items(get: _Get, raw: bytes) -> tuple[Any, ...]:
    """Return the tuple that ``write_items`` has stored, or an empty one."""
    record = get(raw)
    return () if record is None else _decode_items(raw, record)


@lru_cache(maxsize=4)  # with ACLs, the front nodes are read after every batch
def _decode_items(raw: bytes, record: bytes) -> tuple[Any, ...]:
    body = record[MARK_BYTES:]
    if record != marked(raw, body) or body[0] != _VERSION:
        raise CorruptLog(f"the record {raw!r} is corrupt or has an unknown format")
    return tuple(unpack(body[1:]))
