"""``kvnode exec --watch``: a program that starts again, or gets a signal, when its configuration changes."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Mapping, Sequence

from kvnode.cli.children.user_command import Program
from kvnode.cli.connection import Cluster
from kvnode.cli.key_watcher import Follower, Place, end_by_signal
from kvnode.cli.output import fail, say
from kvnode.client import KVPair

Variables = Callable[[str, Sequence[KVPair]], dict[bytes, bytes]]


def signal_of(name: str) -> signal.Signals:
    """Return a signal by its name, with or without SIG."""
    plain = name.upper().removeprefix("SIG")
    try:
        return signal.Signals[f"SIG{plain}"]
    except KeyError:
        fail(f"there is no signal {name}", code=2)


def run_watched(
    cluster: Cluster,
    prefix: str,
    command: Sequence[str],
    base: Mapping[bytes, bytes],
    variables: Variables,
    number: signal.Signals | None,
) -> int:
    """Run a command until it ends by itself; return its exit code.

    Args:
        cluster: Where the keys are.
        prefix: What they begin with.
        command: The program and its arguments.
        base: Environment variables beside those of the keys.
        variables: Makes variables of the keys below the prefix, or raises ``ValueError``.
        number: What to send after a change; None: start the program again.
    """

    async def run() -> int:
        async with cluster.client(patient=False) as kv:
            follower, place = Follower(kv, lasting=True), Place(prefix, is_prefix=True)
            try:
                present = variables(prefix, await follower.pairs(place))
            except ValueError as error:
                fail(str(error), code=2)
            program = Program(command)
            await _start(program, command, {**base, **present})
            while await _changes_first(follower, program):
                try:
                    found = variables(prefix, await follower.pairs(place))
                except ValueError as error:
                    say(f"kvnode: {error}; the command keeps what it has")
                    continue
                if found == present:
                    continue
                present = found
                if number is not None:
                    program.send(number)
                    continue
                say("kvnode: the configuration has changed: the command is started again")
                code = await program.stop()
                if program.is_ending:
                    return code
                await _start(program, command, {**base, **present})
            return await program.ended()

    end_by_signal()  # until the program runs
    return asyncio.run(run())


async def _start(
    program: Program, command: Sequence[str], environment: Mapping[bytes, bytes]
) -> None:
    try:
        await program.start(environment)
    except OSError as error:
        fail(f"{command[0]}: {error.strerror}", code=127)


async def _changes_first(follower: Follower, program: Program) -> bool:
    """Wait for a change or for the program's end; True when it is a change."""
    changed = asyncio.create_task(follower.changed())
    ended = asyncio.create_task(program.ended())
    try:
        await asyncio.wait((changed, ended), return_when=asyncio.FIRST_COMPLETED)
        return not ended.done()
    finally:
        for task in (changed, ended):
            task.cancel()
        await asyncio.gather(changed, ended, return_exceptions=True)
