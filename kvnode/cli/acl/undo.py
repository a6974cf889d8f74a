"""Undoes a change of a policy or a template, from the record of administrative changes."""

from functools import partial
from typing import Annotated, Any

import typer

from kvnode.cli.acl.objects import (
    Force,
    Format,
    FormatOption,
    Name,
    Yes,
    asking_before_lockout,
    id_of,
    stop_if_doubtful,
)
from kvnode.cli.acl.text import Item
from kvnode.cli.authors import read_changes
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import Output, fail, finish
from kvnode.client import KvnodeClient
from kvnode.client.acl import AclKind
from kvnode.errors import KvnodeError


def undo_command(kind: AclKind) -> Any:
    """Return the ``undo`` command for policies or for templated policies."""

    def undo(
        cluster: ClusterAccess,
        index: Annotated[int, typer.Argument(min=1, help="Index that kvnode changes shows.")],
        name: Name,
        force: Force = False,
        yes: Yes = False,
        output: FormatOption = Format.text,
    ) -> None:
        """Undo a creation, an update or a deletion. It stops if there is a later change."""
        done = cluster.call(lambda kv: _undo(kv, kind, index, name, force=force, yes=yes))
        finish(Output.json if output is Format.json else Output.text, done, outcome=done)

    return undo


async def _undo(
    kv: KvnodeClient, kind: AclKind, index: int, name: str, *, force: bool, yes: bool
) -> str:
    """Write the object as it was before a change, and return the message for the user."""
    subject = f"{kind.replace('-', ' ')} {name}"
    old, new = await _find_change(kv, kind, index, name)
    current = await kv.acl_get(kind, id_of(kind, new or old))
    if not current:  # it may have been created again, with another ID
        current = await kv.acl_get(kind, name=_name(new or old))
    if _content(current) == _content(old):
        return f"{subject} is already as it was before index {index}"
    if _content(current) != _content(new):
        stop_if_doubtful(
            [f"{subject} has changed since index {index}; see kvnode changes --since {index}"],
            force=force,
        )
    if current is None:
        await kv.acl_create(kind, _content(old))
        advice = " with a new ID; attach it to its tokens and roles" if kind == "policy" else ""
        return f"created {subject} again{advice}"
    target, cas = id_of(kind, current), current["ModifyIndex"]
    if old:
        update = partial(kv.acl_update, kind, target, _content(old), cas=cas)
        await asking_before_lockout(update, yes=yes)
        return f"restored {subject}"
    await asking_before_lockout(partial(kv.acl_delete, kind, target, cas=cas), yes=yes)
    return f"deleted {subject}"


async def _find_change(kv: KvnodeClient, kind: AclKind, index: int, name: str) -> tuple[Item, Item]:
    """Return an object before and after a change; it is empty if it did not exist.

    The name must match, so that a mistyped index cannot change another object.
    """
    recorded = "policy" if kind == "policy" else "template"
    found = await read_changes(kv, since=index - 1, until=index, kind=recorded, limit=0)
    if found["Hidden"]:
        fail("this needs the permission acl:read", code=2)
    for change in found["Changes"]:
        old, new = change["Old"] or {}, change["New"] or {}
        if name.lower() in (_name(side).lower() for side in (old, new) if side):
            return old, new
    raise KvnodeError(
        f"the record has no change of {name} at index {index}; see kvnode changes --kind {recorded}"
    )


def _name(item: Item) -> str:
    return str(item.get("Name") or item["TemplateName"])


def _content(item: Item | None) -> Item:
    names = ("Name", "TemplateName", "Description", "Rules", "Template", "Datacenters")
    return {name: value for name, value in (item or {}).items() if name in names and value}
