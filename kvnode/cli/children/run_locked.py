"""Runs a program while holding a lock. It does not import typer, so that ``kvnode lock`` starts quickly."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from kvnode.cli.children.child import KILL_GRACE_S
from kvnode.cli.children.user_command import Program, command_line
from kvnode.cli.lock_holders import with_lock_holders
from kvnode.cli.streams import print_message
from kvnode.client.client import KvnodeClient
from kvnode.client.holding import CLEAN_UP_S
from kvnode.client.locks import Held, Lease, Mutex, make_lock
from kvnode.errors import KvnodeError

NOT_HELD: Final = 1
GRACE_MIN_S: Final = 0.5
"""Shortest time between SIGTERM and SIGKILL."""
REPORT_WAIT_S: Final = 1.0
"""How long the lock may be unavailable before its holders are named."""
GIVE_UP_S: Final = 0.5
"""Timeout for destroying a session whose command never ran: the user is waiting for the exit."""


def run_locked(
    client: KvnodeClient,
    name: str,
    command: Sequence[str],
    *,
    limit: int = 1,
    acquire_s: float = 0,
    ttl_s: float = 15,
    lock_delay_s: float = 15,
    label: str = "",
    pass_stdin: bool = False,
    keep_background: bool = False,
    verbose: bool = False,
    shell: bool = True,
    exit_code: Callable[[int], int] = int,
) -> int:
    """Wait for a lock, run a command, release the lock; return the exit code. See ``kvnode lock``.

    ``exit_code`` translates the command's exit code. It is not called if the lock was not held to the end.
    """
    lease = Lease(
        client,
        name=label or f"kvnode lock {name} at {socket.gethostname()}",
        ttl_s=ttl_s,
        delete=limit > 1,
        lock_delay_s=lock_delay_s,
    )
    held = make_lock(name, lease, limit, socket.gethostname().encode())
    words = command_line(command, shell=shell)
    # The command must be gone before the next holder starts: one lock-delay after the session is destroyed,
    # and at least one TTL after a renewal has failed.
    grace_s = min(KILL_GRACE_S, ttl_s / 2, max(lock_delay_s / 2, GRACE_MIN_S))
    run = _Run(
        client,
        name,
        lease,
        held,
        words,
        acquire_s,
        grace_s,
        pass_stdin=pass_stdin,
        keep_background=keep_background,
        verbose=verbose,
        exit_code=exit_code,
    )
    return asyncio.run(run.run())


@dataclass(slots=True)
class _Run:
    """One run of ``kvnode lock``: the session, the lock and the command."""

    client: KvnodeClient
    name: str
    lease: Lease
    held: Held
    command: Sequence[str]
    acquire_s: float
    grace_s: float
    pass_stdin: bool
    keep_background: bool
    verbose: bool
    exit_code: Callable[[int], int]

    async def run(self) -> int:
        program = Program(
            self.command,
            pass_stdin=self.pass_stdin,
            keep_background=self.keep_background,
            grace_s=self.grace_s,
        )
        async with self.client:
            try:
                # Before the lock is held, a signal ends the wait. Afterwards it goes to the command.
                if not await self._acquire_in_time(program.interrupted):
                    return NOT_HELD
                self._log("the lock is held")
                return await self._run_program(program)
            finally:
                with suppress(KvnodeError, TimeoutError):  # the session then expires by its TTL
                    async with asyncio.timeout(CLEAN_UP_S if self.held.index else GIVE_UP_S):
                        await self.lease.end()

    async def _acquire_in_time(self, interrupted: asyncio.Event) -> bool:
        """Acquire the lock, unless a signal or the timeout comes first. Return whether it is held."""
        acquiring = asyncio.create_task(self._acquire())
        interruption = asyncio.create_task(interrupted.wait())
        try:
            await asyncio.wait(
                (acquiring, interruption),
                timeout=self.acquire_s or None,
                return_when=asyncio.FIRST_COMPLETED,
            )
            if interrupted.is_set():
                return False
            if acquiring.done():
                return acquiring.result()
        finally:
            await _cancel(acquiring, interruption)
        message = f"kvnode: the lock was not acquired within {self.acquire_s:g} s"
        if self.lease.session_id:
            print_message(await self._with_holders(message))
        else:
            print_message(f"{message}: no node could create a session")
        return False

    async def _with_holders(self, message: str) -> str:
        return await with_lock_holders(self.client, message, self.name, self.lease.session_id)

    async def _report_wait(self) -> None:
        """Name the holders to a person who is kept waiting. In a script, waiting is normal."""
        if self.verbose or sys.stderr.isatty():
            await asyncio.sleep(REPORT_WAIT_S)
            print_message(await self._with_holders("kvnode: still waiting for the lock"))

    async def _acquire(self) -> bool:
        """Create the session and wait for the lock. Return False if the session is lost meanwhile."""
        self._log("waiting for the lock")
        await self.lease.begin()
        waiting = asyncio.create_task(self.held.acquire())
        lost = asyncio.create_task(self.lease.lost())
        reporting = asyncio.create_task(self._report_wait())
        try:
            await asyncio.wait((waiting, lost), return_when=asyncio.FIRST_COMPLETED)
            if lost.done():
                print_message(f"kvnode: {lost.result()}")
                return False
            return waiting.result()
        finally:
            await _cancel(waiting, lost, reporting)

    async def _run_program(self, program: Program) -> int:
        # With a deadline, the command is also terminated when this process is suspended and cannot renew.
        self.lease.on_renewed = program.extend_deadline
        try:
            await program.start(self._environment(), self.lease.valid_until)
        except OSError as error:
            await self._release()
            print_message(f"kvnode: {self.command[0]}: {error.strerror}")
            return self.exit_code(127)
        running = asyncio.create_task(program.ended())
        lost = asyncio.create_task(_first_loss(self.lease.lost, self.held.lost))
        try:
            await asyncio.wait((running, lost), return_when=asyncio.FIRST_COMPLETED)
            if lost.done() or program.has_expired:
                reason = lost.result() if lost.done() else "the session was not renewed in time"
                print_message(f"kvnode: the lock is lost: {reason}; the command is terminated")
                return NOT_HELD
        finally:
            await program.stop()
            await _cancel(running, lost)
        await self._release()
        return self.exit_code(running.result())

    def _environment(self) -> dict[str, str]:
        environment = {
            **os.environ,
            "CONSUL_LOCK_HELD": "true",
            "KVNODE_LOCK_HELD": "true",
            "KVNODE_LOCK_KEY": self.held.key,
            "KVNODE_LOCK_SESSION": self.lease.session_id,
            "KVNODE_LOCK_FENCING_TOKEN": str(self.held.index),
        }
        if not isinstance(self.held, Mutex):  # the holders of a semaphore have no order
            del environment["KVNODE_LOCK_FENCING_TOKEN"]
        return environment

    async def _release(self) -> None:
        try:
            async with asyncio.timeout(CLEAN_UP_S):
                await self.held.release()
        except (KvnodeError, TimeoutError) as error:
            print_message(
                "kvnode: the lock was not released, and becomes free when its session expires: "
                f"{error}"
            )
        else:
            self._log("the lock is released")

    def _log(self, text: str) -> None:
        if self.verbose:
            print_message(text)


async def _first_loss(*losses: Callable[[], Coroutine[Any, Any, str]]) -> str:
    """Run the watchers concurrently, and return the reason from the first one that finishes."""
    tasks = [asyncio.create_task(loss()) for loss in losses]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    except KvnodeError as error:
        return str(error)
    finally:
        await _cancel(*tasks)


async def _cancel(*tasks: asyncio.Task[object]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
