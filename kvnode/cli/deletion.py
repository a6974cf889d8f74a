"""Deletes keys for ``kvnode kv delete``, including those that only a transaction can address."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress

from kvnode.cli.formatting import counted_keys
from kvnode.cli.output import fail, print_message
from kvnode.client import KvnodeClient
from kvnode.client.routes import kv_path
from kvnode.errors import BadRequest, KvnodeError, NotNow, PermissionDenied, TransactionFailed


def _needs_transaction(key: str) -> bool:
    """Whether a key, such as ``a//b``, can exist although a URL cannot address it."""
    if key.startswith("/"):
        return False
    try:
        kv_path(key)
    except BadRequest:
        return True
    return not key.encode(errors="surrogateescape").decode(errors="replace").isprintable()


async def delete_keys(kv: KvnodeClient, key: str, *, recurse: bool, cas: int | None) -> bool:
    """Delete a key or a prefix. Return False if the compare-and-set fails."""
    if not _needs_transaction(key):
        return await (kv.delete_tree(key) if recurse else kv.delete(key, cas=cas))
    transaction = kv.transaction()
    try:
        await (
            transaction.delete_tree(key) if recurse else transaction.delete(key, cas=cas)
        ).commit()
    except TransactionFailed as error:
        if cas is None or "stale" not in str(error):
            raise
        return False
    return True


async def matching_keys(kv: KvnodeClient, key: str, *, recurse: bool) -> Sequence[str]:
    """Return the readable keys that a deletion would remove."""
    readable = key
    while _needs_transaction(readable):
        readable = readable[:-1]
    if readable == key and not recurse:
        return [key] if await kv.get(key) else []
    return [k for k in await kv.keys(readable) if (k.startswith(key) if recurse else k == key)]


async def count_keys(kv: KvnodeClient, prefix: str) -> int | None:
    """Return the number of readable keys with a prefix, or None if they cannot be listed.

    A token may be allowed to delete keys but not to list them, and a list may exceed the server's limit.
    """
    try:
        return await kv.count(prefix)
    except NotNow:
        raise
    except KvnodeError:  # Consul cannot count, and a URL cannot address every prefix
        with suppress(BadRequest, PermissionDenied):
            return len(await matching_keys(kv, prefix, recurse=True))
    return None


def confirm_deletion(prefix: str, count: int | None) -> None:
    """Exit with 1 unless the user agrees."""
    amount = "the keys" if count is None else counted_keys(count)
    scope = f"with the prefix {prefix}" if prefix else "in the whole store"
    print_message(f"Delete {amount} {scope}? [y/N]")
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        fail("nothing was deleted; pass --yes to delete without confirmation")
