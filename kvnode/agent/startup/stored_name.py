"""Lets a recreated container, whose host name has changed, keep the name in its data directory.

The name normally shows that a volume belongs to this node. Without that evidence, the volume could be a
copy whose original still runs, so the node first looks for that member. This happens before the boot
number is incremented, because a restart loop would otherwise hide that the copy is outdated (RC-52).
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress

from kvnode.agent.startup.visitor import (
    ADDRESSES_MAX,
    discovered_addresses,
    query_all,
    visitor_transport,
)
from kvnode.config import Config
from kvnode.disk.files import OsFileSystem
from kvnode.disk.identity import read_identity
from kvnode.disk.journal import open_journal
from kvnode.disk.lock import DirectoryLock
from kvnode.errors import CorruptLog, DirectoryInUse, DiskFailed, MustStop
from kvnode.ports import IdentityRecord
from kvnode.raft.types import EntryKind, Membership
from kvnode.replica.membership.joining.bootstrap import WHO
from kvnode.replica.membership.joining.namesake import NAMESAKE


def stored_record(config: Config) -> IdentityRecord | None:
    """Return the identity whose name the node takes instead of the host name, if any."""
    if config.node_name or not config.reuse_node_name:
        return None
    with suppress(MustStop, OSError):  # opening the directory reports the cause
        if identity := read_identity(OsFileSystem(), config.data_dir):
            return identity.record
    return None


async def check_not_running_elsewhere(config: Config, record: IdentityRecord) -> None:
    """Look for the member at the stored and configured addresses, and where those nodes last saw it.

    Raises:
        DirectoryInUse: The member responds, or another process has locked the directory.
    """
    if not record.cluster_id:
        return
    addresses = [*_stored_addresses(config, record), *await discovered_addresses(config)]
    async with visitor_transport(config) as transport:
        hellos = [hello for hello, _ in await query_all(transport, addresses, WHO, None)]
        peers = [hello.address for hello in hellos if NAMESAKE.is_known_to(hello)]
        reports = [row for _, row in await query_all(transport, peers, NAMESAKE, None)]
        moved = [each.address for each in reports if each.address not in ("", *addresses)]
        hellos += [hello for hello, _ in await query_all(transport, moved, WHO, None)]
    for hello in hellos:
        if (hello.cluster_id, hello.name) == (record.cluster_id, record.name):
            raise DirectoryInUse(
                f"{config.data_dir} belongs to the node named {record.name!r}, which is running at "
                f"{hello.address}"
            )


def _stored_addresses(config: Config, record: IdentityRecord) -> list[str]:
    """Return the addresses with which this member and the voters joined, according to the log."""
    path = os.path.abspath(config.data_dir)
    try:
        with ExitStack() as stack:
            lock = DirectoryLock.take(path)
            stack.callback(lock.release)
            journal, log = open_journal(
                OsFileSystem(), f"{path}/raft", fresh=False, check=lock.check
            )
            stack.callback(journal.close)
    except (CorruptLog, DiskFailed):
        return []  # opening the directory reports or heals it
    changes = [entry for entry in log.entries if entry.kind == EntryKind.MEMBERSHIP]
    membership = Membership.decode(changes[-1].data) if changes else log.base.membership
    wanted = {record.node_id, *membership.voters}
    return [each.address for each in membership.members if each.node_id in wanted][:ADDRESSES_MAX]
