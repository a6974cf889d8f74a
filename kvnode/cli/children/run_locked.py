"""Runs a program while holding a lock. It does not import typer, so that ``kvnode lock`` starts quickly."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from kvnode.cli.children.child import KILL_GRACE_S
from kvnode.cli.children.user_command import Program, command_line
from kvnode.cli.lock_holders import with_lock_holders
from kvnode.cli.streams import print_message
from kvnode.client.client import KvnodeClient
from kvnode.client.holding import CLEAN_UP_S
from kvnode.client.locks import Held, Lease, Mutex, make_lock
from kvnode.errors import KvnodeError
from kvnode.scheduling.tasks import racing, running

NOT_HELD: Final = 1
GRACE_MIN_S: Final = 0.5
"""Shortest time between SIGTERM and SIGKILL."""
REPORT_WAIT_S: Final = 1.0
"""How long the lock may be unavailable before its holders are named."""
GIVE_UP_S: Final = 0.5
"""Timeout for destroying a session whose command never ran: the user is waiting for the exit."""


@dataclass(slots=True)
class LockedRun:
    """Waits for a lock, runs a command and releases the lock. The options are those of ``kvnode lock``."""

    client: KvnodeClient
    name: str
    command: Sequence[str]
    limit: int = 1
    acquire_s: float = 0
    ttl_s: float = 15
    lock_delay_s: float = 15
    label: str = ""
    pass_stdin: bool = False
    keep_background: bool = False
    verbose: bool = False
    shell: bool = True
    exit_code: Callable[[int], int] = int
    """Translates the command's exit code. It is not called if the lock was not held to the end."""
    lease: Lease = field(init=False)
    held: Held = field(init=False)

    def run(self) -> int:
        """Return the exit code."""
        self.lease = Lease(
            self.client,
            name=self.label or f"kvnode lock {self.name} at {socket.gethostname()}",
            ttl_s=self.ttl_s,
            delete=self.limit > 1,
            lock_delay_s=self.lock_delay_s,
        )
        self.held = make_lock(self.name, self.lease, self.limit, socket.gethostname().encode())
        self.command = command_line(self.command, shell=self.shell)
        return asyncio.run(self._run())

    async def _run(self) -> int:
        # The command must be gone before the next holder starts: one lock-delay after the session is
        # destroyed, and at least one TTL after a renewal has failed.
        program = Program(
            self.command,
            pass_stdin=self.pass_stdin,
            keep_background=self.keep_background,
            grace_s=min(KILL_GRACE_S, self.ttl_s / 2, max(self.lock_delay_s / 2, GRACE_MIN_S)),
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
        limit_s = self.acquire_s or None
        async with racing(self._acquire(), interrupted.wait(), timeout_s=limit_s) as (acquiring, _):
            if interrupted.is_set():
                return False
            if acquiring.done():
                return bool(acquiring.result())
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
        async with (
            running(self._report_wait()),
            racing(self.held.acquire(), self.lease.lost()) as (waiting, lost),
        ):
            if lost.done():
                print_message(f"kvnode: {lost.result()}")
                return False
            return bool(waiting.result())

    async def _run_program(self, program: Program) -> int:
        # With a deadline, the command is also terminated when this process is suspended and cannot renew.
        self.lease.on_renewed = program.extend_deadline
        try:
            await program.start(self._environment(), self.lease.valid_until)
        except OSError as error:
            await self._release()
            print_message(f"kvnode: {self.command[0]}: {error.strerror}")
            return self.exit_code(127)
        async with running(program.ended(), self._first_loss()) as (ended, lost):
            try:
                await asyncio.wait((ended, lost), return_when=asyncio.FIRST_COMPLETED)
                if lost.done() or program.has_expired:
                    reason = lost.result() if lost.done() else "the session was not renewed in time"
                    print_message(f"kvnode: the lock is lost: {reason}; the command is terminated")
                    return NOT_HELD
            finally:
                await program.stop()
        await self._release()
        return self.exit_code(ended.result())

    async def _first_loss(self) -> str:
        """Watch the session and the lock concurrently, and return the reason for the first loss."""
        async with racing(self.lease.lost(), self.held.lost()) as (session, lock):
            try:
                return str((session if session.done() else lock).result())
            except KvnodeError as error:
                return str(error)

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
