"""``kvnode exec --watch``: restarts or signals a program when its configuration changes."""

import asyncio
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing

from kvnode.cli.children.user_command import Program
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import fail, print_message
from kvnode.cli.watching.key_watcher import KeyWatcher, exit_on_sigterm
from kvnode.common.formats import Item
from kvnode.common.scheduling.tasks import racing

Variables = Callable[[Mapping[str, Sequence[Item]]], dict[bytes, bytes]]


def parse_signal(name: str) -> signal.Signals:
    """Return a signal by its name, with or without SIG."""
    plain = name.upper().removeprefix("SIG")
    try:
        return signal.Signals[f"SIG{plain}"]
    except KeyError:
        fail(f"unknown signal: {name}", code=2)


def run_watched(
    cluster: ClusterAccess,
    prefixes: Sequence[str],
    command: Sequence[str],
    base: Mapping[bytes, bytes],
    variables: Variables,
    number: signal.Signals | None,
    *,
    keep_background: bool = False,
) -> int:
    """Run a command until it exits by itself, and return its exit code.

    Args:
        cluster: The cluster that stores the keys.
        prefixes: The prefixes of the keys.
        command: The program and its arguments.
        base: Environment variables in addition to those from the keys.
        variables: Converts the keys of each prefix to variables, or raises ``ValueError``.
        number: The signal to send after a change, or None to restart the program.
        keep_background: Leave its background jobs running when it exits by itself.
    """

    async def start(program: Program, present: dict[bytes, bytes]) -> None:
        try:
            await program.start({**base, **present})
        except OSError as error:
            fail(f"{command[0]}: {error.strerror}", code=127)

    async def run() -> int:
        async with (
            cluster.client(patient=False) as kv,
            aclosing(KeyWatcher(kv, lasting=True)) as watcher,
        ):

            async def current() -> dict[bytes, bytes]:
                return variables({prefix: await watcher.items(prefix) for prefix in prefixes})

            try:
                present = await watcher.consistently(current)
            except ValueError as error:
                fail(str(error), code=2)
            if not present:
                print_message(f"kvnode: warning: no keys under {', '.join(map(repr, prefixes))}")
            program = Program(command, keep_background=keep_background)
            await start(program, present)
            while await _wait_for_change_or_exit(watcher, program):
                try:
                    found = await watcher.consistently(current)
                except ValueError as error:
                    print_message(f"kvnode: {error}; the command keeps its current environment")
                    continue
                if found == present:
                    continue
                present = found
                if number is not None:
                    program.send(number)
                    continue
                print_message("kvnode: the configuration has changed; restarting the command")
                code = await program.stop()
                if program.is_ending:
                    return code
                await start(program, present)
            return await program.ended()

    exit_on_sigterm()  # until the program runs
    return asyncio.run(run())


async def _wait_for_change_or_exit(watcher: KeyWatcher, program: Program) -> bool:
    """Wait for a change or for the program's exit, and return True for a change."""
    async with racing(watcher.changed(), program.ended()) as (_, ended):
        return not ended.done()
