"""``kvnode kv watch`` and ``kvnode exec``: watch a key, and run a command with keys as its environment."""

import codecs
import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Annotated

import typer

from kvnode.cli.children.user_command import command_line, run_handler
from kvnode.cli.commands.kv import Key, consistency
from kvnode.cli.connection import ClusterAccess, Stale
from kvnode.cli.formatting import document
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    fail,
    print_message,
)
from kvnode.cli.watching.prefixes import relative_items, resolve_prefix
from kvnode.cli.watching.together import WatchTarget, read_together
from kvnode.client import KvnodeClient, KVPair
from kvnode.common.formats import Item

_WAIT_S = 60.0
_NOT_A_NAME = re.compile(r"[^A-Za-z0-9_]")


def watch(
    cluster: ClusterAccess,
    key: Key,
    command: Annotated[
        list[str] | None,
        typer.Argument(
            help="Command to run on each change, with the key as JSON on stdin. A single argument "
            "is run by the shell. Default: print the value."
        ),
    ] = None,
    once: Annotated[
        bool, typer.Option("--once", help="Exit after reporting the current state.")
    ] = False,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """Print a key's value, or run a command, now and whenever the key changes.

    The command gets the output of kvnode kv get -o json on stdin (null if the key does not exist), and
    the index in KVNODE_INDEX. Rapid changes may be coalesced. To see every change, or to watch a
    prefix, use kvnode kv changes.

    Examples: kvnode kv watch app/config · kvnode kv watch app/config -- ./reload.sh --quick
    """
    mode = consistency(stale)

    async def follow(kv: KvnodeClient) -> None:
        index: int | None = None
        while True:
            result = await kv.read(key, consistency=mode, index=index, wait_s=_WAIT_S)
            if result.index != index:
                await _show(result.value, result.index, command, output)
                if once:
                    return
            # If the index decreased, the state was restored from a snapshot, so start over.
            index = result.index if index is None or result.index >= index else None

    cluster.call(follow)


async def _show(
    pair: KVPair | None, index: int, command: Sequence[str] | None, output: Output
) -> None:
    shown = document(pair)
    if command:
        words = command_line(command)
        text = str(index)
        environment = {**os.environ, "KVNODE_INDEX": text, "CONSUL_INDEX": text}
        try:
            code = await run_handler(words, environment, json.dumps(shown).encode() + b"\n")
        except OSError as error:
            fail(f"{words[0]}: {error.strerror}", code=127)
        if code:
            print_message(f"kvnode: {words[0]} exited with {code}")
    elif output is Output.json:
        emit(json.dumps(shown, ensure_ascii=False).encode() + b"\n")
    elif pair is None:
        print_message("the key does not exist")
    else:
        emit(pair.value if pair.value.endswith(b"\n") else pair.value + b"\n")


def exec_(
    cluster: ClusterAccess,
    prefix: Annotated[
        str,
        typer.Argument(
            help="Prefix of the keys, such as app/env/. More prefixes may follow if they end in a "
            "slash. Omit it with --prefix."
        ),
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(help="Command to run. Without --watch, it replaces this process."),
    ] = None,
    prefix_options: Annotated[
        list[str] | None,
        typer.Option("--prefix", help="Prefix of the keys, as in envconsul. Can be repeated."),
    ] = None,
    upper: Annotated[
        bool, typer.Option("--upper/--as-is", help="Convert the variable names to upper case.")
    ] = True,
    pristine: Annotated[
        bool, typer.Option("--pristine", help="Do not inherit other environment variables.")
    ] = False,
    watching: Annotated[
        bool,
        typer.Option(
            "--watch", help="Restart the command whenever a key under the prefix changes."
        ),
    ] = False,
    keep_background: Annotated[
        bool,
        typer.Option(
            "--keep-background",
            help="With --watch, leave all background jobs running when the command exits.",
        ),
    ] = False,
    signal_name: Annotated[
        str,
        typer.Option(
            "--signal", help="With --watch, send this signal instead of restarting, such as HUP."
        ),
    ] = "",
    stale: Stale = False,
) -> None:
    """Run a command with the keys under a prefix as environment variables.

    With the prefix app/env/, the key app/env/db/host becomes DB_HOST: characters that are invalid in a
    name become underscores. Two keys with the same variable name, or a value with a zero byte, are an
    error. Trailing newlines are stripped from values, as in a shell's $(…). With several prefixes,
    later ones override earlier ones.

    With --watch, the command runs as a child process without stdin, and signals are forwarded to it.
    Rapid changes are coalesced. For a restart, it gets SIGTERM, and SIGKILL five seconds later. When
    the command exits by itself, kvnode exits with its code.

    Examples: kvnode exec app/env/ -- ./server --port 80 · kvnode exec --pristine app/env/ env ·
    kvnode exec --watch base/ prod/ ./server · kvnode exec --watch --signal HUP app/env/ ./server
    """
    base = {} if pristine else dict(os.environb)
    words = [prefix, *(command or ())]
    prefixes = prefix_options or [words.pop(0)]
    while words and words[0].endswith("/"):  # a program's name cannot end in a slash
        prefixes.append(words.pop(0))
    words = command_line(words, shell=False)
    if watching or signal_name:
        from kvnode.cli.children.exec_watch import parse_signal, run_watched

        number = parse_signal(signal_name) if signal_name else None
        raise typer.Exit(
            run_watched(
                cluster,
                prefixes,
                words,
                base,
                partial(variables, upper=upper),
                number,
                keep_background=keep_background,
            )
        )
    mode = consistency(stale)

    async def read(kv: KvnodeClient) -> dict[str, list[Item]]:
        targets = {
            given: WatchTarget(await resolve_prefix(kv, given, mode), is_prefix=True)
            for given in prefixes
        }
        first = {target: await target.fetch(kv, None, 0, mode) for target in targets.values()}
        states = await read_together(kv, first, mode)
        return {given: relative_items(t.name, states[t].results) for given, t in targets.items()}

    try:
        found = variables(cluster.call(read), upper=upper)
    except ValueError as error:
        fail(str(error), code=2)
    if not found:
        print_message(f"kvnode: warning: no keys under {', '.join(map(repr, prefixes))}")
    sys.stdout.flush()
    try:
        os.execvpe(words[0], words, base | found)
    except OSError as error:
        fail(f"{words[0]}: {error.strerror}", code=127)


def variables(items: Mapping[str, Sequence[Item]], *, upper: bool) -> dict[bytes, bytes]:
    """Return environment variables for the keys of each prefix. Later prefixes override earlier ones.

    Raises:
        ValueError: Two keys of one prefix give the same variable, or a value contains a zero byte.
    """
    found: dict[bytes, bytes] = {}
    for prefix, group in items.items():
        keys: dict[str, str] = {}
        for key, value, *_ in group:
            name = _NOT_A_NAME.sub("_", key.strip("/"))
            if not name or key.endswith("/"):
                continue  # the value of a folder
            name = f"_{name}" if name[0].isdigit() else name
            name = name.upper() if upper else name
            if name in keys:
                raise ValueError(f"{keys[name]} and {key} under {prefix!r} would both be {name}")
            if b"\0" in value:
                raise ValueError(
                    f"{key} under {prefix!r}: a variable cannot contain a zero byte; is the value "
                    "in UTF-16?"
                )
            keys[name] = key
            # A byte order mark and a trailing newline come from the editor that saved the value.
            found[name.encode()] = value.removeprefix(codecs.BOM_UTF8).rstrip(b"\r\n")
    return found
