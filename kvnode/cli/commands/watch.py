"""``kvnode kv watch`` and ``kvnode exec``: follow a key, and pass keys to a command as its environment."""

from __future__ import annotations

import codecs
import json
import os
import re
import sys
from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from kvnode.cli.children.user_command import command_line, run_handler
from kvnode.cli.commands.kv import Key, Stale, consistency
from kvnode.cli.connection import Cluster
from kvnode.cli.formatting import document
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    fail,
    say,
)
from kvnode.client import KvnodeClient, KVPair

_WAIT_S = 60.0
_NOT_A_NAME = re.compile(r"[^A-Za-z0-9_]")


def watch(
    cluster: Cluster,
    key: Key,
    command: Annotated[
        list[str] | None,
        typer.Argument(
            help="What to run at each change, with the state as JSON on its input; one word goes to the "
            "shell. Not given: print the value."
        ),
    ] = None,
    once: Annotated[bool, typer.Option("--once", help="End after the first state.")] = False,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """Print a key's value now and whenever it changes, or run a command then.

    The command gets what kvnode kv get -o json prints, or null once the key is gone, and the index in
    KVNODE_INDEX. States that follow each other quickly may be seen as one; kvnode kv changes shows every change, and
    those under a prefix.

    Examples: kvnode kv watch app/config · kvnode kv watch app/config -- ./reload.sh --quick
    """  # noqa: E501
    mode = consistency(stale)

    async def follow(kv: KvnodeClient) -> None:
        index: int | None = None
        while True:
            answer = await kv.read(key, consistency=mode, index=index, wait_s=_WAIT_S)
            if answer.index != index:
                await _show(answer.value, answer.index, command, output)
                if once:
                    return
            # The index went back: the state was restored. Start again.
            index = answer.index if index is None or answer.index >= index else None

    cluster.ask(follow)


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
            say(f"kvnode: {words[0]} ended with {code}")
    elif output is Output.json:
        emit(json.dumps(shown, ensure_ascii=False).encode() + b"\n")
    elif pair is None:
        say("the key is gone")
    else:
        emit(pair.value if pair.value.endswith(b"\n") else pair.value + b"\n")


def exec_(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="Prefix of the keys, such as app/env/.")],
    command: Annotated[
        list[str], typer.Argument(help="What to run; it takes this process's place.")
    ],
    upper: Annotated[
        bool, typer.Option("--upper/--as-is", help="Capital letters in the variables' names.")
    ] = True,
    pristine: Annotated[
        bool, typer.Option("--pristine", help="Pass on no other variables than the keys.")
    ] = False,
    watching: Annotated[
        bool,
        typer.Option("--watch", help="Start it again whenever a key below the prefix changes."),
    ] = False,
    signal_name: Annotated[
        str,
        typer.Option("--signal", help="With --watch: send this signal instead, such as HUP."),
    ] = "",
    stale: Stale = False,
) -> None:
    """Run a command with the keys below a prefix as environment variables.

    app/env/db/host becomes DB_HOST below the prefix app/env/: what a name cannot hold becomes an underscore. Two
    keys of one name, and values that no variable can hold, are refused. Line ends at a value's end are left out,
    as $(…) of a shell does.

    With --watch the command runs below this process, without its input, and gets its signals. Changes that follow
    each other quickly are one. To start again, it gets SIGTERM, and SIGKILL five seconds later. Exit code: the
    command's, once it ends by itself.

    Examples: kvnode exec app/env/ -- ./server --port 80 · kvnode exec --pristine app/env/ env ·
    kvnode exec --watch app/env/ ./server · kvnode exec --watch --signal HUP app/env/ ./server
    """  # noqa: E501
    base = {} if pristine else dict(os.environb)
    words = command_line(command, shell=False)
    if watching or signal_name:
        from kvnode.cli.children.exec_watch import run_watched, signal_of

        number = signal_of(signal_name) if signal_name else None
        raise typer.Exit(
            run_watched(cluster, prefix, words, base, partial(variables, upper=upper), number)
        )
    pairs = cluster.ask(lambda kv: kv.list(prefix, consistency=consistency(stale)))
    try:
        found = variables(prefix, pairs, upper=upper)
    except ValueError as error:
        fail(str(error), code=2)
    sys.stdout.flush()
    try:
        os.execvpe(words[0], words, base | found)
    except OSError as error:
        fail(f"{words[0]}: {error.strerror}", code=127)


def variables(prefix: str, pairs: Sequence[KVPair], *, upper: bool) -> dict[bytes, bytes]:
    """Return environment variables for keys.

    Raises:
        ValueError: Two keys give the same variable, or a value contains a zero byte.
    """
    found: dict[bytes, bytes] = {}
    keys: dict[str, str] = {}
    for pair in pairs:
        name = _NOT_A_NAME.sub("_", pair.key.removeprefix(prefix).strip("/"))
        if not name or pair.key.endswith("/"):
            continue  # a folder, as some web interfaces create it
        name = f"_{name}" if name[0].isdigit() else name
        name = name.upper() if upper else name
        if name in keys:
            raise ValueError(f"{keys[name]} and {pair.key} would both be {name}")
        if b"\0" in pair.value:
            raise ValueError(f"{pair.key}: a variable cannot hold a zero byte; UTF-16 has them")
        keys[name] = pair.key
        # A byte-order mark and the final line end come from the editor that saved the value.
        found[name.encode()] = pair.value.removeprefix(codecs.BOM_UTF8).rstrip(b"\r\n")
    return found
