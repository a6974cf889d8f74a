"""The rule by which ``exec``, ``sync``, ``render`` and ``kv export`` select and name the keys of a prefix.

``shop`` means the folder ``shop/`` if that exists. Otherwise it is a partial name, such as ``app/DB_``. A
partial name that ends in a letter or digit does not reach into other folders, so ``shop`` never selects
``shop-prod/``. Folder markers, the empty keys that web UIs create for folders, are omitted.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.errors import PermissionDenied
from kvnode.formats import Item


async def resolve_prefix(kv: KvnodeClient, given: str, mode: Consistency = "default") -> str:
    """Return the literal prefix that the user means."""
    name = given.strip("/")
    folder = f"{name}/" if name else ""
    if given.endswith("/") or not name:
        return folder
    try:
        keys = await kv.keys(name, separator="/", consistency=mode)
    except PermissionDenied:
        return folder  # the token may be limited to the folder; if not, reading it fails too
    if folder in keys:
        return folder
    is_partial = not name[-1].isalnum() or any(_selects(name, key) for key in keys)
    return name if is_partial else folder


def relative_items(prefix: str, pairs: Sequence[KVPair]) -> list[Item]:
    """Return the pairs that a resolved prefix selects, with the prefix removed from their keys."""
    if prefix[-1:] not in ("", "/") and any(pair.key.startswith(f"{prefix}/") for pair in pairs):
        prefix += "/"  # the folder was created while the partial name was being watched
    return [
        Item(pair.key.removeprefix(prefix), pair.value, pair.flags)
        for pair in pairs
        if _selects(prefix, pair.key) and (pair.value or not pair.key.endswith("/"))
    ]


def _selects(prefix: str, key: str) -> bool:
    if not prefix[-1:].isalnum():
        return key.startswith(prefix)
    return key != prefix and "/" not in key[len(prefix) :]
