"""The operations that the ``kvnode acl`` commands share: find, create, update, delete and print."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Annotated, Final

import typer

from kvnode.cli.acl.text import Item, folded, format_list, format_object
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.inputs import argument_text
from kvnode.cli.output import ask, emit, emit_json, emit_text, fail, print_message
from kvnode.cli.streams import is_interactive
from kvnode.client import KvnodeClient
from kvnode.client.acl import AclKind
from kvnode.errors import KvnodeError, Reason
from kvnode.server.core.acl.builtin import ANONYMOUS_ID, MANAGEMENT_ID, READ_ONLY_ID

_UUID_LENGTH: Final = 36
_ID_FIELDS: Final = {
    "token": "AccessorID",
    "auth-method": "Name",
    "templated-policy": "TemplateName",
}
_ALIASES: Final = {
    ("token", "anonymous"): ANONYMOUS_ID,
    ("policy", "global-management"): MANAGEMENT_ID,
    ("policy", "builtin/global-read-only"): READ_ONLY_ID,
}
"""The names that Consul accepts in place of an ID."""


class Format(StrEnum):
    """The values of ``--format``. ``pretty`` is Consul's name for ``text``."""

    text = "text"
    pretty = "pretty"
    json = "json"


FormatOption = Annotated[
    Format, typer.Option("--output", "--format", "-o", case_sensitive=False, help="Output format.")
]
Id = Annotated[str, typer.Option("--id", metavar="ID", help="ID, or a unique prefix of it.")]
Name = Annotated[str, typer.Option("--name", metavar="NAME", help="Unique name of the object.")]
Description = Annotated[
    str | None, typer.Option("--description", help="Free text that describes the object.")
]
NoMerge = Annotated[bool, typer.Option("--no-merge", help="Clear the fields that are not given.")]
Yes = Annotated[
    bool, typer.Option("--yes", help="Do not ask if no token could manage the ACLs afterwards.")
]
Force = Annotated[
    bool, typer.Option("--force", help="Go on even if the change is probably a mistake.")
]


@dataclass(frozen=True)
class Display:
    """The options that decide how objects are printed."""

    meta: Annotated[bool, typer.Option("--meta", help="Also print the hash and the indexes.")] = (
        False
    )
    output: FormatOption = Format.text

    def show(self, kind: AclKind, item: Item) -> None:
        """Print one object."""
        if self.output is Format.json:
            emit_json(item)
        else:
            emit_text(format_object(kind, item, meta=self.meta))

    def show_all(self, kind: AclKind, items: Sequence[Item]) -> None:
        """Print a list of objects."""
        if self.output is Format.json:
            emit_json(items)
        elif items:
            emit_text(format_list(kind, items, meta=self.meta))


def id_of(kind: AclKind, item: Item) -> str:
    """Return the value that identifies an object in the API's paths."""
    return str(item[_ID_FIELDS.get(kind, "ID")])


def read_rules(given: str | None, *, force: bool) -> str | None:
    """Return the text of ``--rules``. Exit with 2 if it is empty, as after a failed command in a pipe."""
    rules = given and argument_text(given)
    if rules is not None and not rules.strip() and not force:
        fail("nothing was written: --rules is empty; to have no rules, pass --force", code=2)
    return rules


def rules_problem(kind: AclKind, fields: Item, former: Item | None = None) -> list[str]:
    """Return why new rules probably do not match what their author expects. Unchanged ones only warn."""
    from kvnode.server.core.acl.advice import warning_for  # slow to import
    from kvnode.server.core.acl.rules import parse_stored_rules

    is_template = kind == "templated-policy"
    name, field = ("TemplateName", "Template") if is_template else ("Name", "Rules")
    try:
        rules = parse_stored_rules(fields.get(field) or "").rules
    except ValueError:
        return []  # the server reports the syntax error
    if not (warning := warning_for(rules, is_template=is_template)):
        return []
    problem = f"{kind.replace('-', ' ')} {fields.get(name)}: {warning}"
    if former and former.get(field) == fields[field]:
        print_message(f"warning: {problem}")
        return []
    return [problem]


def stop_if_doubtful(problems: Sequence[str], *, force: bool, dry_run: bool = False) -> None:
    """Print the problems of a change, and exit with 1 unless it is forced or a dry run."""
    for problem in problems:
        print_message(f"warning: {problem}" if force or dry_run else problem)
    if problems and not force:
        if not dry_run:
            fail("nothing was written; pass --force to go on anyway")
        print_message("warning: applying this file requires --force")


def with_checked_rules(kind: AclKind, fields: Item, former: Item | None, *, force: bool) -> Item:
    """Return the fields of a policy or a template, or exit if ``rules_problem`` finds one."""
    stop_if_doubtful(rules_problem(kind, fields, former), force=force)
    return fields


def given(**fields: object) -> Item:
    """Return the fields whose options were given."""
    return {name: value for name, value in fields.items() if value is not None}


async def find(kv: KvnodeClient, kind: AclKind, object_id: str = "", name: str = "") -> Item:
    """Return an object by its ID or a unique prefix of it, or else by its name.

    Raises:
        KvnodeError: No object matches, or several do.
    """
    word = kind.replace("-", " ")
    if not object_id and not name:
        options = {"token": "--accessor-id", "binding-rule": "--id"}
        options |= dict.fromkeys(("auth-method", "templated-policy"), "--name")
        fail(f"specify the {word} with {options.get(kind, '--id or --name')}", code=2)
    full_id = _ALIASES.get((kind, object_id), object_id.lower())
    if 0 < len(full_id) < _UUID_LENGTH:
        ids = [id_of(kind, item) for item in await kv.acl_list(kind)]
        matches = [each for each in ids if each.lower().startswith(full_id)]
        if len(matches) > 1:
            raise KvnodeError(f"the ID {object_id} is not unique: {', '.join(matches)}")
        full_id = matches[0] if matches else ""
    found = None
    if full_id or not object_id:
        found = await kv.acl_get(kind, full_id, name="" if full_id else name)
    if found is None and kind == "token":  # the ID is not quoted, because it may be a secret
        raise KvnodeError("no such token; pass its AccessorID, which kvnode acl token list shows")
    if found is None:
        raise KvnodeError(f"no such {word}: {object_id or name}")
    return found


def show_list(cluster: ClusterAccess, kind: AclKind, display: Display, **filters: str) -> None:
    """Print all objects of a kind."""
    display.show_all(kind, cluster.call(lambda kv: kv.acl_list(kind, **filters)))


async def asking_before_lockout[T](write: Callable[..., Awaitable[T]], *, yes: bool) -> T:
    """Call ``acl_update`` or ``acl_delete``. Ask first if no token could manage the ACLs afterwards."""
    try:
        return await write(keep_management=not yes)
    except KvnodeError as error:
        if error.reason != Reason.LAST_MANAGEMENT_TOKEN:
            raise
    warning = "no token could manage the ACLs after this change"
    if not (is_interactive() and ask(f"warning: {warning}. Continue?")):
        fail(
            f"stopped, because {warning}; create another management token first, or pass --yes",
            code=2,
        )
    return await write()


def update(
    cluster: ClusterAccess,
    kind: AclKind,
    object_id: str,
    name: str,
    change: Callable[[KvnodeClient, Item], Awaitable[Item] | Item],
    *,
    yes: bool = False,
) -> Item:
    """Replace an object with the fields that ``change`` derives from it, and return the result."""

    async def run(kv: KvnodeClient) -> Item:
        current = await find(kv, kind, object_id, name)
        changed = change(kv, current)
        fields = changed if isinstance(changed, dict) else await changed
        return await asking_before_lockout(
            partial(kv.acl_update, kind, id_of(kind, current), fields), yes=yes
        )

    return cluster.call(run)


def delete(
    cluster: ClusterAccess,
    kind: AclKind,
    object_id: str,
    name: str,
    output: Format,
    *,
    yes: bool = False,
) -> None:
    """Delete an object and report it. Exits with 1 if it does not exist."""

    async def run(kv: KvnodeClient) -> str:
        found = id_of(kind, await find(kv, kind, object_id, name))
        await asking_before_lockout(partial(kv.acl_delete, kind, found), yes=yes)
        return found

    deleted = cluster.call(run)
    if output is Format.json:
        emit_json({"success": True, "id": deleted})
    else:
        emit(f'{kind.replace("-", " ").capitalize()} "{deleted}" deleted successfully\n'.encode())


def replacing(old: Item, new: Item) -> Item:
    """Return an update that also removes the restrictions that a server keeps if they are omitted."""
    if old.get("BindPattern") and not new.get("BindPattern"):
        return new | {"BindPattern": ""}
    if old.get("Type") == "kubernetes" and folded(old.get("Config")).get("boundaudiences"):
        for name, config in new.items():
            if (
                name.lower() == "config"
                and isinstance(config, dict)
                and "boundaudiences" not in folded(config)
            ):
                return new | {name: config | {"BoundAudiences": None}}
    return new
