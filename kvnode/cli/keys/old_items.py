"""Stops an import that would mix a list with the items of the longer one that it replaces."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final

from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.errors import PermissionDenied

_NAMED_MAX: Final = 5


def check_old_items(
    cluster: ClusterAccess, prefix: str, lists: Collection[str], names: Collection[str]
) -> None:
    """Exit with 2 if the store has items of these lists that are not among the imported names."""

    async def keys_in(kv: KvnodeClient, folder: str) -> Sequence[str]:
        with suppress(PermissionDenied):  # a token may write keys that it may not list
            return await kv.keys(f"{prefix}{folder}/")
        return ()

    async def find(kv: KvnodeClient) -> Sequence[str]:
        folders = sorted({path.partition("/")[0] for path in lists})
        stored = chain.from_iterable(await map_concurrently(partial(keys_in, kv), folders))
        return [key for key in stored if _is_old_item(key.removeprefix(prefix), lists, names)]

    if lists and (old := cluster.call(find)):
        more = f" and {len(old) - _NAMED_MAX} more" if len(old) > _NAMED_MAX else ""
        fail(
            f"nothing was written: old items of a list would remain: {', '.join(old[:_NAMED_MAX])}{more}. "
            "Delete them, pass --prune to delete all keys that the input lacks, or --force to keep them",
            code=2,
        )


def _is_old_item(name: str, lists: Collection[str], names: Collection[str]) -> bool:
    parts = name.split("/")
    return name not in names and any(
        part.isdecimal() and "/".join(parts[:at]) in lists for at, part in enumerate(parts)
    )
