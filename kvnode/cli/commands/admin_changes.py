"""``kvnode changes``: list who changed what, other than keys."""

import json
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Annotated, Any, Final

import typer

from kvnode.cli.authors import AuthorLabels, accessor_of, author_names, read_changes
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.line_diff import unified_lines
from kvnode.cli.keys.moments import local_time, moment_option
from kvnode.cli.keys.undo_hint import command_line
from kvnode.cli.output import Output, OutputOption, emit, emit_json, emit_lines, fail, print_message
from kvnode.cli.streams import one_line
from kvnode.client import KvnodeClient
from kvnode.client.results import parse_time

_DIFF_LINES_MAX: Final = 30
"""Longer diffs are cut, unless the list has a single change."""
_IN_HEADING: Final = ("ID", "AccessorID", "CreateTime")

Change = Mapping[str, Any]


def changes(
    cluster: ClusterAccess,
    since: Annotated[Any, moment_option("--since", "List only later changes")] = None,
    until: Annotated[Any, moment_option("--until", "List no later changes")] = None,
    kind: Annotated[
        list[str] | None,
        typer.Option(
            "--kind",
            help="List only token, policy, role, template, auth-method, binding-rule, login, quota, "
            "limit, sensitive, maintenance, restore or member. Repeatable.",
        ),
    ] = None,
    name: Annotated[
        str,
        typer.Option("--name", help="List only objects with this in their name, or with this ID."),
    ] = "",
    author: Annotated[
        str,
        typer.Option(
            "--author",
            help="List only the changes of a person, or of a token by its description or "
            "the start of its accessor ID.",
        ),
    ] = "",
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=0, help="Maximum number of changes. 0 lists all.")
    ] = 20,
    old_rules: Annotated[
        int | None,
        typer.Option(
            "--old-rules",
            metavar="INDEX",
            min=1,
            help="Print only the rules that a policy or a template had before this change.",
        ),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """List who changed ACLs, quotas, limits, maintenance and members, or restored a backup, newest first.

    Each change has its index, time and author, and a diff. For keys, use kvnode kv log. To put a policy
    back, use kvnode acl policy undo.

    Examples: kvnode changes --since 2h · kvnode changes --kind maintenance --name web
    """
    if old_rules is not None:
        _print_old_rules(cluster, old_rules)
        return

    async def read(kv: KvnodeClient) -> tuple[Any, dict[str, str]]:
        query = {"since": since, "until": until, "kind": ",".join(kind or ()), "name": name}
        query["limit"] = limit and limit + 1
        found = await read_changes(kv, **query, author=author)
        if author and not found["Changes"] and (accessor := await accessor_of(kv, author)):
            found = await read_changes(kv, **query, author=accessor)
        tokens = {each.get("Author", "") for each in found["Changes"] if "AuthorName" not in each}
        names = _login_names(found["Changes"])
        return found, await author_names(kv, tokens - {"", *names}) | names

    found, names = cluster.call(read)
    listed = found["Changes"][: limit or None]
    has_more = len(listed) < len(found["Changes"])
    if output is Output.json:
        documents = [_document(change, names) for change in listed]
        gaps = {"hidden": found["Hidden"], "truncated": found["Truncated"]}
        emit_json({"changes": documents, "has_more": has_more, **gaps})
        return
    lines_max = _DIFF_LINES_MAX if len(listed) > 1 else None
    labels = AuthorLabels(names)
    emit_lines(line for change in listed for line in _lines(change, labels, lines_max))
    for note in _notes(found, listed, has_more=has_more):
        print_message(note)


def _login_names(listed: list[Change]) -> dict[str, str]:
    """Return the latest listed descriptions of login tokens. Each is an author, and would need a request."""
    logins = (change for change in reversed(listed) if change["Kind"] == "login")
    names = {each["ID"]: (each["New"] or each["Old"]).get("Description") for each in logins}
    return {accessor: name for accessor, name in names.items() if accessor and name}


def _print_old_rules(cluster: ClusterAccess, index: int) -> None:
    found = cluster.call(
        lambda kv: read_changes(kv, since=index - 1, until=index, kind="policy,template")
    )
    if found["Hidden"]:
        fail("this needs the permission acl:read", code=2)
    old = next((change["Old"] for change in found["Changes"] if change["Old"]), None)
    if old is None:
        fail(f"the record has no policy or template that was changed or deleted at index {index}")
    emit(old.get("Rules", old.get("Template", "")).encode(), raw=True)


def _document(change: Change, names: Mapping[str, str]) -> dict[str, Any]:
    fields = ("Index", "Time", "Kind", "Action", "Name", "ID", "Old", "New")
    author = change.get("Author", "")
    return {name.lower(): change[name] for name in fields} | {
        "author": author,
        "author_name": change.get("AuthorName") or names.get(author),
    }


def _lines(change: Change, labels: AuthorLabels, lines_max: int | None) -> Iterator[str]:
    author = labels.of(change.get("Author", ""), change.get("AuthorName", ""))
    subject = " ".join(filter(None, (change["Action"], change["Kind"], change["Name"])))
    if change["ID"] not in ("", change["Name"]):
        subject += f" ({change['ID']})"
    by = f" by {author}" if author else ""
    yield one_line(f"{change['Index']}  {local_time(parse_time(change))}  {subject}{by}")
    old, new = (list(_field_lines(change[side] or {})) for side in ("Old", "New"))
    diff = list(islice(unified_lines(old, new, ("", "")), 3, None))
    for line in diff[:lines_max] or ["(only a secret has changed)"]:
        yield "    " + ("…" if line.startswith("@@") else line)
    if lines_max and len(diff) > lines_max:
        yield f"    … {len(diff) - lines_max} more lines; -n 1 --until {change['Index']} shows them"


def _field_lines(document: Mapping[str, Any], indent: str = "") -> Iterator[str]:
    """Yield a line for each field, for each line of a long text, and for each item of a list."""
    for name, value in document.items():
        if name in _IN_HEADING or value in ("", None):
            continue
        if isinstance(value, dict):
            yield f"{indent}{name}:"
            yield from _field_lines(value, indent + "  ")
        elif isinstance(value, list) or (isinstance(value, str) and "\n" in value):
            yield f"{indent}{name}:"
            items = value if isinstance(value, list) else value.splitlines()
            yield from (f"{indent}  {_text(item)}" for item in items)
        else:
            yield f"{indent}{name}: {_text(value)}"


def _text(value: Any) -> str:
    if isinstance(value, dict) and "Name" in value:  # a link to a policy or a role
        value = value["Name"]
    return one_line(value) if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _notes(found: Any, listed: list[Change], *, has_more: bool) -> Iterator[str]:
    """Say what the list may lack, and how to put back the policy that has changed last."""
    if not listed:
        yield "no changes found"
    if has_more:
        yield f"older changes exist; --limit is {len(listed)}"
    elif found["Truncated"]:
        yield f"the record has dropped older changes of: {', '.join(found['Truncated'])}"
    if found["Hidden"]:
        yield f"ACLs may hide changes from this token: {', '.join(found['Hidden'])}"
    for change in listed:
        old, new = change["Old"], change["New"]
        if change["Kind"] == "policy" and old:
            name = (new or old)["Name"]
            undo = command_line("acl policy undo", "--name", name, str(change["Index"]))
            yield f"to undo the change of {name}: {undo}"
            break
