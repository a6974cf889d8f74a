"""``kvnode kv grep``: searches the names and values of keys."""

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import asdict
from typing import Annotated, Literal

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.masking import CONTAINS_SECRET, MASK, Masking, ShowSensitive
from kvnode.cli.output import Output, OutputOption, emit_json, emit_lines, fail, print_message
from kvnode.client import KeyMatch, KvnodeClient
from kvnode.client.routes import Consistency
from kvnode.common.contained_values import ContainedValues
from kvnode.common.sensitive import NO_MARKS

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
    history: Annotated[
        bool, typer.Option("--history", help="Also search earlier values and deleted keys.")
    ] = False,
    show_sensitive: ShowSensitive = False,
    stale: Annotated[
        bool, typer.Option("--stale", help="Search the node's local data, even without a leader.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Search the names and values of the keys that you may read. Exits with 1 if nothing matches.

    It prints KEY for a matching name, and KEY:LINE:TEXT for each matching line of a value. Keys that may
    have further matches are named on stderr. An earlier value is named KEY@INDEX, for kv get --as-of INDEX.

    Examples: kvnode kv grep -F db-1.internal · kvnode kv grep --history -l 'password|secret' shop/
    """
    source = re.sub(r"[\\.+*?()|[\]{}^$]", r"\\\g<0>", pattern) if fixed else pattern
    documents: list[object] = []
    consistency: Consistency = "stale" if stale else "default"
    masking = Masking(show_sensitive=show_sensitive or list_keys, consistency=consistency)
    secrets = ContainedValues()
    pending: deque[tuple[KeyMatch, str, str]] = deque()

    def show_pending() -> None:
        while pending:
            show(*pending.popleft())

    def show(match: KeyMatch, name: str, mask: str) -> None:
        if not mask and any(map(secrets.occur_in, _texts(match))):
            mask = f"({CONTAINS_SECRET})"
        if output is Output.text:
            emit_lines([name] if list_keys else _lines(match, name, mask))
        elif list_keys:
            documents.append(name)
        else:
            earlier = {"earlier": name != match.key} if history else {}
            masked = {"lines": [], "sensitive": True} if mask else {}
            documents.append(asdict(match) | earlier | masked)

    async def search(client: KvnodeClient, *, is_earlier: bool) -> bool:
        after, is_found = None, False
        while True:
            page = await client.search(
                source, prefix, ignore_case=ignore_case, only=only, limit=_PAGE_KEYS, after=after,
                consistency=consistency, history=is_earlier,
            )  # fmt: skip
            marks = await masking.read(client) if page.items else NO_MARKS
            for each in page.items:
                name = f"{each.key}@{each.modify_index}" if is_earlier else each.key
                if matches := each.name_matches or bool(each.lines):
                    is_found = True
                    mask = MASK * marks.covers(each.key)
                    pending.append((each, name, mask))
                    for text in _texts(each) if mask else ():
                        secrets.add(text)
                if not each.complete and not (list_keys and matches):
                    _warn(each, name)
            if page.items and not marks.names:  # otherwise, a later page may have a secret
                show_pending()
            if (after := page.next_after) is None:
                return is_found

    try:
        is_found = cluster.call(lambda kv: search(kv, is_earlier=False))
        if history:
            is_found |= cluster.call(lambda kv: search(kv, is_earlier=True))
    finally:
        show_pending()
    if output is Output.json:
        emit_json(documents)
    if not is_found:
        fail(f"no match under {prefix}" if prefix else "no match")


def _texts(match: KeyMatch) -> list[bytes]:
    """Return the matching lines without the ellipses that mark a truncation."""
    return [line.text.strip("…").encode(errors="replace") for line in match.lines]


def _lines(match: KeyMatch, name: str, mask: str) -> Iterator[str]:
    if match.name_matches:
        yield name
    if not mask:
        yield from (f"{name}:{line.number}:{line.text}" for line in match.lines)
    elif match.lines:
        yield f"{name}:{mask}"


def _warn(found: KeyMatch, name: str) -> None:
    problem = "may have further matches" if found.lines else "is too large for this pattern"
    print_message(f"kvnode: {name!r} {problem}; to search all of it, pipe kv get into grep")
