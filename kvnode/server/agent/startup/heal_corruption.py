"""Replaces corrupt data with a copy from the leader, if the cluster can do without this node's data.

With ``--heal-corruption``, a node that finds corrupt data at startup quarantines it and rejoins as a
learner with a new ID (RC-49, RC-71). The cluster thereby loses the votes and entries that the node had
acknowledged. That is safe only if the other nodes form a quorum without it. The node therefore first
looks for a leader that a quorum confirms in a round that began after this node stopped (RC-17, RC-31).
A claim of leadership is not enough, because a leader steps down only some time after losing its quorum.
Without a confirmed leader, nothing is changed.

The new member replaces the one that has its name. While a node of that name runs, this directory is a
corrupt copy of it, so it gets the ``copy_marker`` instead (RC-52).

A node with quarantined data never bootstraps a cluster (``DataDir.may_bootstrap``). If all nodes have
quarantined their data, they wait instead of starting an empty cluster.
"""

import asyncio
from contextlib import suppress
from functools import partial

import structlog

from kvnode.errors import CorruptLog, DiskFailed, KvnodeError
from kvnode.server.agent.startup.copy_marker import reject_copy
from kvnode.server.agent.startup.original_search import Findings, OriginalSearch
from kvnode.server.agent.startup.visitor import discovered_addresses, query_all, visitor_transport
from kvnode.server.agent.tasks.address_hints import load_hints
from kvnode.server.agent.tasks.security import Security
from kvnode.server.config import Config
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.identity import read_identity
from kvnode.server.replication.disk.quarantine import check_quarantine_is_free
from kvnode.server.replication.ports import Hello, IdentityRecord
from kvnode.server.replication.replica.requests.intake import LEAD

_LOG = structlog.get_logger("kvnode.agent")

LEADER_WAIT_S = 30.0
"""How long to search for a leader. The other nodes may be in an election."""


async def heal(config: Config, error: CorruptLog) -> bool:
    """Quarantine the corrupt data if that is safe. Otherwise log the reason and return False.

    Raises:
        CopiedDirectory: A node with this node's name is running.
    """
    try:
        check_quarantine_is_free(OsFileSystem(), config.data_dir)
        found = await _confirmed_leader(config, _known_identity(config))
        if isinstance(found, str):
            _LOG.error("healing_refused", reason=found)
            return False
        path = DataDir.quarantine_corrupt_data(config.data_dir, error)
    except DiskFailed as problem:
        _LOG.error("healing_refused", reason=str(problem))
        return False
    _LOG.warning("damaged_data_set_aside", error=str(error), path=path, leader=found.name)
    return True


def _known_identity(config: Config) -> IdentityRecord:
    """Return the name under which the node would join, and its stored IDs if they are readable."""
    record = IdentityRecord(NodeId(""), config.node_name, "", "", 0)
    with suppress(KvnodeError):
        if identity := read_identity(OsFileSystem(), config.data_dir):
            record = record._replace(cluster_id=identity.record.cluster_id)
            if identity.record.name == config.node_name:
                record = record._replace(node_id=identity.record.node_id)
    return record


async def _confirmed_leader(config: Config, record: IdentityRecord) -> Hello | str:
    """Find a leader that has a quorum without this node, or return the reason why none was found."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + LEADER_WAIT_S
    while True:
        found = await _find_leader(config, record.cluster_id)
        findings = await _search_namesake(config, record)
        if findings.originals:
            reject_copy(config.data_dir, record.name, 0, findings.originals)
        if isinstance(found, Hello) and not findings.is_conclusive:
            found = "another process with this node's name may be running, but does not respond"
        if isinstance(found, Hello) or loop.time() > deadline:
            return found
        await asyncio.sleep(config.discovery_interval_s)


async def _search_namesake(config: Config, record: IdentityRecord) -> Findings:
    async with visitor_transport(config, Security(config), load_hints(config.data_dir)) as visitor:
        search = OriginalSearch(visitor, record, by_name=True)
        return await search.run((), partial(discovered_addresses, config))


async def _find_leader(config: Config, cluster_id: str) -> Hello | str:
    """Query every discovered address for its leadership."""
    addresses = await discovered_addresses(config)
    async with visitor_transport(config, Security(config)) as transport:
        responses = await query_all(transport, addresses, LEAD, None)
    leaders = [
        (hello, term)
        for hello, term in responses
        if hello.cluster_id and hello.name != config.node_name
        if cluster_id in ("", hello.cluster_id)
    ]
    if not addresses:
        return "no other node is known; set --retry-join or --join-srv"
    if not leaders:
        return (
            f"none of {len(addresses)} addresses is the leader of this node's cluster, confirmed by a quorum"
            " without this node"
        )
    if len({hello.cluster_id for hello, _ in leaders}) > 1:
        return "leaders of several clusters responded, and this node's cluster ID is unreadable"
    newest, _term = max(leaders, key=lambda leader: leader[1])
    return newest
