"""``kvnode kv txn``: runs a transaction."""

import json
import shlex
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any, Final

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import document
from kvnode.cli.hints import hint_undo
from kvnode.cli.inputs import open_seekable
from kvnode.cli.keys.effects import (
    DryRun,
    effect_of,
    new_pair,
    plan_of,
    read_pairs,
    require_dry_run,
    undo_if_many,
    with_effect,
)
from kvnode.cli.keys.masking import NO_VALUES, ShowValues
from kvnode.cli.keys.plans import print_dry_run
from kvnode.cli.keys.undo_hint import common_folder
from kvnode.cli.lock_holders import with_holders
from kvnode.cli.neighbors import Force, check_neighbors
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    preview_value,
    print_message,
)
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.results import parse_results
from kvnode.client.transactions import Transaction
from kvnode.client.wording import with_missing_permission
from kvnode.common.text.decoding import decode_text
from kvnode.errors import TransactionFailed

_OPERATIONS: Final[dict[str, tuple[str, Callable[..., object]]]] = {
    "put": ("KEY VALUE", lambda builder, key, value: builder.put(key, value)),
    "cas": ("KEY INDEX VALUE", lambda builder, key, index, v: builder.put(key, v, cas=int(index))),
    "get": ("KEY", lambda builder, key: builder.get(key)),
    "list": ("PREFIX", lambda builder, prefix: builder.list(prefix)),
    "delete": ("KEY", lambda builder, key: builder.delete(key)),
    "delete-cas": ("KEY INDEX", lambda builder, key, index: builder.delete(key, cas=int(index))),
    "delete-tree": ("PREFIX", lambda builder, prefix: builder.delete_tree(prefix)),
    "check": ("KEY INDEX", lambda builder, key, index: builder.check(key, int(index))),
    "check-missing": ("KEY", lambda builder, key: builder.check_missing(key)),
    "check-session": (
        "KEY SESSION",
        lambda builder, key, session: builder.check_session(key, session),
    ),
    "lock": (
        "KEY SESSION VALUE",
        lambda builder, key, session, v: builder.acquire(key, v, session),
    ),
    "unlock": (
        "KEY SESSION VALUE",
        lambda builder, key, session, v: builder.release(key, v, session),
    ),
}
"""The argument syntax of each operation, and a function that adds the operation to a transaction."""
_WRITING: Final = ("set", "cas", "lock", "unlock")
_DELETING: Final = ("delete", "delete-cas", "delete-tree")
_READING: Final = (
    "get",
    "get-or-empty",
    "get-tree",
    "check-index",
    "check-session",
    "check-not-exists",
)
_LOCKING: Final = ("lock", "unlock", "check-session")


def txn(
    cluster: ClusterAccess,
    file: Annotated[str, typer.Argument(help="File with the operations, or - for stdin.")] = "-",
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Run several operations atomically. Exits with 1 if the transaction is rolled back.

    The file holds either the JSON body of Consul's /v1/txn, or one operation per line with shell
    quoting: put KEY VALUE, cas KEY INDEX VALUE, get KEY, list PREFIX, delete KEY, delete-cas KEY INDEX,
    delete-tree PREFIX, check KEY INDEX, check-missing KEY, check-session KEY SESSION, lock KEY SESSION
    VALUE, unlock KEY SESSION VALUE. The results are printed. --dry-run prints the changes of keys
    that would result if all conditions were met.

    Examples: kvnode kv txn changes.json · echo 'put app/color "dark red"' | kvnode kv txn
    """
    require_dry_run(dry_run=dry_run, show_values=show_values)
    with open_seekable(file) as opened_file:
        given = opened_file.read()
    try:
        text = decode_text(given)
        operations = given if text.lstrip().startswith("[") else _operations(text)
    except ValueError as error:
        fail(str(error), code=2)
    with suppress(ValueError):  # the server reports what is wrong with the body
        for operation in _key_operations(operations):
            if operation.get("verb") == "delete-tree":
                prefix = str(operation.get("key") or "")
                check_neighbors(cluster, prefix, stops=not force, dry_run=dry_run)
    if dry_run:
        plan = plan_of(*cluster.call(lambda kv: _predict(kv, operations)))
        print_dry_run(plan, output, cluster.call(lambda kv: show_values.marks(kv, plan)))
    else:
        cluster.call(lambda kv: _commit(kv, operations, output))


async def _commit(kv: KvnodeClient, operations: bytes, output: Output) -> None:
    try:
        reply = await kv.requester.request("PUT", "/v1/txn", body=operations, once=True)
    except TransactionFailed as error:
        message = with_missing_permission(f"nothing was changed: {error}", error.permission)
        keys = []
        with suppress(ValueError, LookupError):
            parsed = _key_operations(operations)
            failed = [parsed[position] for position, _ in error.failures]
            keys = [each["key"] for each in failed if each.get("verb") in _LOCKING]
        fail(await with_holders(kv, message, keys))
    pairs = parse_results(reply.body)
    parsed = []
    with suppress(ValueError):
        parsed = _key_operations(operations)
    folder = common_folder(str(each.get("key") or "") for each in parsed)
    # The history does not have the changes of the catalog.
    effect = await effect_of(kv, reply, folder) if parsed and all(parsed) else None
    if output is Output.json:
        emit_json([document(pair) for pair in pairs])
    else:
        # For a write, the server returns the indexes without the value.
        rows = [(pair.key, pair.modify_index, preview_value(pair.value)) for pair in pairs]
        if rows:
            emit_table(("key", "modify_index", "value"), rows)
        print_message(with_effect("done", effect))
    hint_undo(undo_if_many(reply, effect, folder))


def _key_operations(body: bytes) -> list[dict[str, Any]]:
    """Return the fields of each operation by their names in lower case; none for one on the catalog.

    Raises:
        ValueError: The body is not a list of operations.
    """

    def lowered(fields: list[tuple[str, Any]]) -> dict[str, Any]:
        return {name.lower(): value for name, value in fields}

    try:
        return [dict(each.get("kv") or {}) for each in json.loads(body, object_pairs_hook=lowered)]
    except AttributeError, TypeError:
        raise ValueError("expected a list of operations") from None


async def _predict(
    kv: KvnodeClient, body: bytes
) -> tuple[dict[str, KVPair], dict[str, KVPair | None]]:
    """Return the present and the resulting states of the keys that a transaction writes."""
    before: dict[str, KVPair] = {}
    after: dict[str, KVPair | None] = {}
    try:
        for operation in _key_operations(body):
            verb, key = operation.get("verb"), str(operation.get("key") or "")
            if not operation or verb not in (*_WRITING, *_DELETING, *_READING):
                fail(f"--dry-run cannot preview {verb or 'operations on the catalog'}", code=2)
            if verb in _READING:
                continue
            found = await read_pairs(kv, key, recurse=verb == "delete-tree")
            before |= found
            if verb == "delete-tree":
                after |= dict.fromkeys(name for name in (*found, *after) if name.startswith(key))
            elif verb in _DELETING:
                after[key] = None
            else:
                value = b64decode(operation.get("value") or "")
                after[key] = new_pair(key, value, operation.get("flags") or 0)
    except (ValueError, TypeError) as error:
        fail(f"the transaction is invalid: {error}", code=2)
    return before, after


def _operations(text: str) -> bytes:
    """Convert one operation per line into the body of a ``/v1/txn`` request.

    Raises:
        ValueError: A line is invalid. The message does not quote it, because it may contain a secret.
    """
    builder: Transaction[bytes] = Transaction(lambda document: document)
    # not splitlines(): a value may contain other line separators
    for number, line in enumerate(text.split("\n"), 1):
        try:
            words = shlex.split(line, comments=True)
        except ValueError:
            raise ValueError(f"line {number}: unterminated quote") from None
        if not words:
            continue
        word, *given = words
        if word not in _OPERATIONS:
            raise ValueError(
                f"line {number}: unknown operation; expected one of {', '.join(_OPERATIONS)}"
            )
        syntax, add = _OPERATIONS[word]
        if len(given) != len(syntax.split()):
            raise ValueError(
                f"line {number}: expected {word} {syntax}; quote arguments that contain spaces"
            )
        try:
            add(builder, *given)
        except ValueError:
            raise ValueError(f"line {number}: INDEX must be a number") from None
    return builder.commit()
