"""``kvnode kv grep``: searches the names and values of keys."""

import re
from collections.abc import Iterator
from dataclasses import asdict
from typing import Annotated, Literal

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import Output, OutputOption, emit_json, emit_lines, fail, print_message
from kvnode.client import KeyMatch, KvnodeClient

_PAGE_KEYS = 1000


def grep(
    cluster: ClusterAccess,
    pattern: Annotated[str, typer.Argument(help="A regular expression in RE2's syntax.")],
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    ignore_case: Annotated[
        bool, typer.Option("--ignore-case", "-i", help="Match upper and lower case alike.")
    ] = False,
    fixed: Annotated[
        bool, typer.Option("--fixed-strings", "-F", help="Search for the pattern literally.")
    ] = False,
    list_keys: Annotated[
        bool, typer.Option("--list", "-l", help="Print only the keys, without their values.")
    ] = False,
    only: Annotated[
        Literal["names", "values"] | None,
        typer.Option("--only", help="Search only the names or the values."),
    ] = None,
    stale: Annotated[
        bool, typer.Option("--stale", help="Search the node's local data, even without a leader.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Search the names and values of the keys that you may read. Exits with 1 if nothing matches.

    It prints KEY for a matching name, and KEY:LINE:TEXT for each matching line of a value. Keys that may
    have further matches are named on stderr.

    Examples: kvnode kv grep -F db-1.internal · kvnode kv grep -l 'password|secret' shop/
    """
    source = re.sub(r"[\\.+*?()|[\]{}^$]", r"\\\g<0>", pattern) if fixed else pattern
    documents: list[object] = []

    async def search(client: KvnodeClient) -> bool:
        after, is_found = None, False
        while True:
            page = await client.search(
                source, prefix, ignore_case=ignore_case, only=only, limit=_PAGE_KEYS, after=after,
                consistency="stale" if stale else "default",
            )  # fmt: skip
            found = [each for each in page.items if each.name_matches or each.lines]
            is_found |= bool(found)
            if output is Output.json:
                documents.extend(each.key if list_keys else asdict(each) for each in found)
            else:
                emit_lines([each.key for each in found] if list_keys else _lines(found))
            for each in page.items:
                if not each.complete and not (list_keys and each in found):
                    _warn(each)
            if (after := page.next_after) is None:
                return is_found

    is_found = cluster.call(search)
    if output is Output.json:
        emit_json(documents)
    if not is_found:
        fail(f"no match under {prefix}" if prefix else "no match")


def _lines(found: list[KeyMatch]) -> Iterator[str]:
    for each in found:
        if each.name_matches:
            yield each.key
        for line in each.lines:
            yield f"{each.key}:{line.number}:{line.text}"


def _warn(found: KeyMatch) -> None:
    problem = "may have further matches" if found.lines else "is too large for this pattern"
    print_message(f"kvnode: {found.key!r} {problem}; to search all of it, pipe kv get into grep")
