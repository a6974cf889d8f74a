"""Tells a token that a restore has brought from another cluster apart from one that was replaced.

A restore into a new cluster keeps the tokens, but the new cluster's file may have a newly generated secret.
To ``--prune``, that looks like a rotation. With ``--keep-restored``, a token's description therefore names
the cluster in which it was last applied. A recovery, or a restore into the same cluster, does not change
that name, so a rotation after an incident still revokes the old token.
"""

import re
from collections.abc import Sequence
from typing import Final

from kvnode.cli.acl.text import Item
from kvnode.client import KvnodeClient
from kvnode.client.acl import AclKind
from kvnode.common.net.documents.nodes import parse_nodes
from kvnode.errors import KvnodeError

_ID_LENGTH: Final = 8
"""A recovery only appends to a cluster's ID, so it keeps this many characters at the start."""
_LABEL: Final = re.compile(r"\(cluster (\S+)\) \[managed by [^]]+]\Z")


async def cluster_label(kv: KvnodeClient) -> str:
    """Return the start of the cluster's ID. This needs ``operator:read``."""
    reply = await kv.request("GET", "/pods", params={"format": "json"})
    nodes = parse_nodes(reply.json()) if reply.status == 200 else []
    # Discovery can also find the nodes of another cluster.
    name = reply.headers.get("X-Kvnode-Node")
    labels = {node.cluster_id[:_ID_LENGTH] for node in nodes if node.name == name} - {""}
    if len(labels) != 1:
        raise KvnodeError("--keep-restored needs the cluster's ID, which the node did not report")
    return labels.pop()


def labeled(token: Item, cluster: str) -> Item:
    """Return a token of the file, with the cluster's label in its description."""
    return token | {"Description": f"{token.get('Description') or ''} (cluster {cluster})".lstrip()}


def without_restored(
    obsolete: Sequence[tuple[AclKind, Item]], cluster: str
) -> list[tuple[AclKind, Item]]:
    """Return the objects to delete. Restored tokens are among them only if a token of this cluster is.

    They come first, so that the repetition of an interrupted run still deletes them.
    """
    restored: list[tuple[AclKind, Item]] = []
    others: list[tuple[AclKind, Item]] = []
    for kind, item in obsolete:
        label = _LABEL.search(item.get("Description") or "")
        is_restored = kind == "token" and label is not None and label[1] != cluster
        (restored if is_restored else others).append((kind, item))
    return restored + others if any(kind == "token" for kind, _ in others) else others
