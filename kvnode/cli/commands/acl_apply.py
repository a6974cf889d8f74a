"""``kvnode acl apply``: reads a file of ACL objects, and reports the changes that applying it makes."""

from typing import Annotated

import typer

from kvnode.cli.acl.file import read_acl_file
from kvnode.cli.acl.objects import Force, Yes
from kvnode.cli.acl.reconciler import ObjectChange, Reconciler, is_owner_name
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import Output, OutputOption, emit, emit_json, fail, print_message
from kvnode.client import KvnodeClient


def apply(
    cluster: ClusterAccess,
    file: Annotated[str, typer.Argument(help="JSON or YAML file, or - for stdin.")],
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
    keep_restored: Annotated[
        bool,
        typer.Option(
            "--keep-restored",
            envvar="KVNODE_KEEP_RESTORED",
            help="Let --prune keep the objects that a restore has brought from another cluster. It keeps "
            "tokens until it deletes a token of this cluster or the file has none.",
        ),
    ] = False,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Validate the file and print the changes, but make none."),
    ] = False,
    force: Force = False,
    yes: Yes = False,
    output: OutputOption = Output.text,
) -> None:
    """Create or update the ACL objects and quotas in a JSON or YAML file.

    The file has one list for each kind: Policies, Templates, Roles, Tokens, AuthMethods, BindingRules,
    Quotas. The objects have the fields of the HTTP API. A value "@/path" is replaced by the content of that
    file.

    Policies, roles and auth methods are matched by Name, templates by TemplateName, quotas by Prefix, and
    tokens by SecretID, AccessorID or else Description. A generated secret is printed once, on stdout. For
    an auth method in the file, binding rules that are not in the file are deleted, unless they have another
    owner. Other objects are deleted only with --prune, and quotas only with kvnode quota delete.

    Examples: kvnode acl apply --dry-run access.yaml · kvnode acl apply --owner platform --prune access.yaml
    """
    if prune and not owner:
        fail("--prune requires --owner NAME, so that it deletes only this file's objects", code=2)
    if keep_restored and not prune:
        fail("--keep-restored requires --prune", code=2)
    if owner and not is_owner_name(owner):
        fail("--owner must be 1 to 128 letters, digits and the characters . _ - / :", code=2)
    document = read_acl_file(file)
    changes: list[ObjectChange] = []

    async def apply_all(kv: KvnodeClient) -> None:
        async for change in Reconciler(cluster, kv, owner, yes=yes, force=force).apply(
            document, prune=prune, dry_run=dry_run, keep_restored=keep_restored
        ):
            changes.append(change)
            print_message(change.describe(dry_run=dry_run))
            if change.secret and output is Output.text:
                emit(f"SecretID of {change.name}: {change.secret}\n".encode())

    success = False
    try:
        cluster.call(apply_all)
        success = True
    finally:
        # After a failure too, because a generated secret cannot be read again.
        if output is Output.json and (success or changes):
            report = {"success": success, "items": [_as_json(change) for change in changes]}
            emit_json(report | ({"dry_run": True} if dry_run else {}))


def _as_json(change: ObjectChange) -> dict[str, object]:
    return {name: value for name, value in change._asdict().items() if value or name == "name"}
