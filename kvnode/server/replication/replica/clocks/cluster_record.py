"""Chooses the address and the metadata of the cluster's node, which the ``registrar`` writes.

Each change wakes the watchers of all the cluster's services, so the record changes as rarely as possible.
"""

from collections.abc import Collection, Sequence
from typing import Final

from kvnode.common.net.cluster_hosts import routable_hosts
from kvnode.server.core.catalog.serializers import ID_META
from kvnode.server.core.store.encoding.catalog import Node, Pairs

META_GRACE_S: Final = 10.0
"""How long a pair stays after a server lacks it. A new server writes its metadata after it has joined,
and queries with ``node-meta`` must not lose the cluster's services meanwhile.
"""


class ClusterRecord:
    """Derives the record of the cluster's node from those of the voters, during one term."""

    def __init__(self, cluster_hosts: Sequence[str]) -> None:
        self._hosts = routable_hosts(cluster_hosts)
        self._unshared_since: dict[tuple[str, str], float] = {}

    def updated(
        self, stored: Node, voters: Sequence[Node], live: Collection[str], now: float
    ) -> Node:
        """Return ``stored`` with the current address and metadata. ``live`` names the healthy voters."""
        addresses = self._hosts or [voter.address for voter in voters if voter.name in live]
        address = stored.address
        if addresses and address not in addresses:
            address = addresses[0]
        tagged = (("lan", address), ("wan", address))
        meta = self._meta(stored.meta, voters, now)
        return stored._replace(address=address, tagged_addresses=tagged, meta=meta)

    def _meta(self, stored: Pairs, voters: Sequence[Node], now: float) -> Pairs:
        shared = set.intersection(*[set(voter.meta) for voter in voters])
        self._unshared_since = {
            pair: self._unshared_since.get(pair, now) for pair in stored if pair not in shared
        }
        kept = [pair for pair, since in self._unshared_since.items() if now < since + META_GRACE_S]
        meta = dict(kept) | dict(shared)
        meta.pop(ID_META, None)
        return tuple(sorted(meta.items()))
