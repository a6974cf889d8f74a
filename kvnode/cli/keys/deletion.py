"""Deletes keys for ``kvnode kv delete``, including those that only a transaction can address."""

from collections.abc import Sequence
from contextlib import suppress

from kvnode.cli.formatting import counted_keys
from kvnode.cli.hints import (
    hint_fields,
    print_pending_hints,
)
from kvnode.cli.keys.bulk import read_all
from kvnode.cli.keys.effects import index_of, plan_of
from kvnode.cli.keys.masking import ShowValues
from kvnode.cli.keys.plans import print_changes
from kvnode.cli.output import Output, ask, emit_json, emit_lines, fail, print_message
from kvnode.client import KvnodeClient
from kvnode.client.planning.planner import HISTORY_BYTES_PER_KEY
from kvnode.client.planning.sources import read_log_page
from kvnode.client.results import parse_boolean, parse_object, parse_results
from kvnode.client.routes import kv_path, make_query
from kvnode.client.transactions import Transaction
from kvnode.common.formats.names import is_addressable
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    NotNow,
    PermissionDenied,
    Reason,
    TransactionFailed,
)


def _needs_transaction(key: str) -> bool:
    """Whether a key, such as ``a//b``, can exist although a URL cannot address it."""
    return not (key.startswith("/") or is_addressable(key))


async def delete_tree(kv: KvnodeClient, prefix: str) -> int:
    """Delete a prefix. Return the index of the write, or 0 if the server reports none."""
    request = kv.requester.request
    if _needs_transaction(prefix):
        transaction = Transaction(lambda body: request("PUT", "/v1/txn", body=body, once=True))
        reply = await transaction.delete_tree(prefix).commit()
        parse_results(reply.body)  # raises if the response is from another kind of server
    else:
        reply = await request("DELETE", kv_path(prefix), make_query(recurse=True), once=True)
        parse_boolean(reply.body)
    return index_of(reply)


async def delete_key(kv: KvnodeClient, key: str, cas: int | None) -> bool:
    """Delete a key. Return False if the compare-and-set fails."""
    if not _needs_transaction(key):
        return await kv.delete(key, cas=cas)
    try:
        await kv.transaction().delete(key, cas=cas).commit()
    except TransactionFailed as error:
        if cas is None or error.reason != Reason.CAS_FAILED:
            raise
        return False
    return True


def _addressable(key: str) -> str:
    """Return the longest prefix of a key that a URL can address."""
    while _needs_transaction(key):
        key = key[:-1]
    return key


async def matching_keys(kv: KvnodeClient, key: str, *, recurse: bool) -> Sequence[str]:
    """Return the readable keys that a deletion would remove."""
    readable = _addressable(key)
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


async def preview_deletion(
    kv: KvnodeClient, key: str, output: Output, *, recurse: bool, show_values: ShowValues
) -> None:
    """Print the keys that a deletion would remove."""
    keys = await matching_keys(kv, key, recurse=recurse)
    if show_values:
        readable = _addressable(key)
        is_single = not recurse and readable == key
        found = [await kv.get(key)] if is_single else await read_all(kv, readable, "default")
        before = {pair.key: pair for pair in found if pair}
        plan = plan_of(before, dict.fromkeys(keys))
        print_changes(plan, output, await show_values.marks(kv, plan))
    elif output is Output.json:
        emit_json({"remove": keys, **hint_fields()})
    else:
        emit_lines(keys)
    if output is Output.json:
        return
    print_message(f"would delete {counted_keys(len(keys))}")
    if recurse and keys and (warning := await undo_warning(kv, key, len(keys))):
        print_message(warning)


async def undo_warning(kv: KvnodeClient, prefix: str, count: int | None) -> str:
    """Return a warning unless the history would keep a recursive deletion of ``count`` keys."""
    readable = _addressable(prefix)
    try:
        limits = (await read_log_page(kv.requester, readable, limit=0))["Undoable"]
        keys_max, bytes_max = limits["Keys"], limits["Bytes"]
        if not (keys_max and bytes_max):
            return "This cannot be undone, because the history is off."
        if count is not None and count > keys_max:
            return f"This cannot be undone: the history keeps writes of up to {keys_max} keys."
        if await _exceeds_history(kv, readable, bytes_max):
            verdict = "cannot be undone" if readable == prefix else "may be impossible to undo"
            return f"This {verdict}: the history keeps writes of up to {bytes_max} bytes."
    except KvnodeError, LookupError:  # Consul lacks the routes
        return "This may be impossible to undo: the server does not report what its history keeps."
    return ""


async def _exceeds_history(kv: KvnodeClient, prefix: str, bytes_max: int) -> bool:
    reply = await kv.request("GET", kv_path(prefix, "/usage/keys/"), params={"limit": 1})
    usage = parse_object(reply.body)
    size: int = usage["Bytes"] + HISTORY_BYTES_PER_KEY * usage["Keys"]
    if size <= bytes_max < size + usage["Bytes"]:  # the second copy of the names decides
        size += sum(len(key.encode(errors="replace")) for key in await kv.keys(prefix))
    return size > bytes_max


def confirm_deletion(prefix: str, count: int | None, warning: str) -> None:
    """Print the warning, if any, and exit with 1 unless the user agrees."""
    print_pending_hints()
    if warning:
        print_message(warning)
    amount = "the keys" if count is None else counted_keys(count)
    scope = f"with the prefix {prefix}" if prefix else "in the whole store"
    if not ask(f"Delete {amount} {scope}?"):
        fail("nothing was deleted; pass --yes to delete without confirmation")
