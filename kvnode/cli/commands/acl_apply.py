"""``kvnode acl apply``: reads a file of ACL objects, and reports the changes that applying it makes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from kvnode.cli.acl_reconciler import KINDS, Change, Reconciler, is_owner_name
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import open_seekable
from kvnode.cli.output import Output, OutputOption, emit, emit_json, fail, print_message
from kvnode.client import KvnodeClient
from kvnode.text.decoding import decode_text, trim

_OUTCOMES: Final = {"created": "made", "updated": "kept", "unchanged": "kept", "deleted": "deleted"}
"""The values of the JSON field ``outcome`` of release 0.2.0, for each ``action``."""


def apply(
    cluster: Cluster,
    file: Annotated[str, typer.Argument(help="JSON file, or - for stdin.")],
    owner: Annotated[
        str,
        typer.Option(
            metavar="NAME", help="Record this owner at the end of each object's description."
        ),
    ] = "",
    prune: Annotated[
        bool,
        typer.Option("--prune", help="Delete the objects of --owner that are not in the file."),
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Create or update the policies, roles, tokens, auth methods and binding rules in a file.

    The file has one list for each kind: Policies, Roles, Tokens, AuthMethods, BindingRules. The objects
    have the fields of Consul's API. A value "@/path" is replaced by the content of that file.

    Policies, roles and auth methods are matched by Name, and tokens by SecretID, AccessorID or else
    Description. A generated secret is printed once, on stdout. For an auth method in the file, binding
    rules that are not in the file are deleted, unless they have another owner. Other objects are deleted
    only with --prune.

    Example: kvnode acl apply --owner platform --prune access.json
    """
    if prune and not owner:
        fail("--prune requires --owner NAME, so that it deletes only this file's objects", code=2)
    if owner and not is_owner_name(owner):
        fail("--owner must be 1 to 128 letters, digits and the characters . _ - / :", code=2)
    document = _read(file)
    changes: list[Change] = []

    async def apply_all(kv: KvnodeClient) -> None:
        async for change in Reconciler(cluster, kv, owner).apply(document, prune=prune):
            changes.append(change)
            print_message(f"{change.kind} {change.name}: {change.action}")
            if change.secret and output is Output.text:
                emit(f"SecretID of {change.name}: {change.secret}\n".encode())

    success = False
    try:
        cluster.call(apply_all)
        success = True
    finally:
        # After a failure too, because a generated secret cannot be read again.
        if output is Output.json and (success or changes):
            emit_json({"success": success, "items": [_as_json(change) for change in changes]})


def _as_json(change: Change) -> dict[str, str]:
    fields = {name: value for name, value in change._asdict().items() if value or name == "name"}
    return fields | {"outcome": _OUTCOMES[change.action]}


def _read(file: str) -> dict[str, list[dict[str, Any]]]:
    with open_seekable(file) as source:
        try:
            document = json.loads(source.read())
        except ValueError as error:
            fail(f"{file} is not JSON: {error}", code=2)
    if not isinstance(document, dict) or not document.keys() <= KINDS.keys():
        fail(f"{file}: expected an object with {', '.join(KINDS)}", code=2)
    for kind, items in document.items():
        if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
            fail(f"{file}: {kind} is not a list of objects", code=2)
    return dict(_with_files(document))


def _with_files(value: Any) -> Any:
    """Replace every ``"@/path"`` value with the content of that file."""
    if isinstance(value, dict):
        return {name: _with_files(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_files(item) for item in value]
    if isinstance(value, str) and value.startswith("@/"):
        try:
            return trim(decode_text(Path(value[1:]).read_bytes()))
        except (OSError, ValueError) as error:
            fail(f"{value[1:]}: {getattr(error, 'strerror', None) or error}", code=2)
    return value
