"""Runs a program while holding a lock. It does not import typer, so that ``kvnode lock`` starts quickly."""

import asyncio
import math
import os
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from kvnode.cli.children.child import KILL_GRACE_S
from kvnode.cli.children.user_command import Program, command_line
from kvnode.cli.lock_holders import with_lock_holders
from kvnode.cli.streams import print_message
from kvnode.client.client import KvnodeClient
from kvnode.client.concurrency import runtime
from kvnode.client.holding import Holding, HoldOptions, Lock, LockBusy, hold_lock
from kvnode.client.locks import Lease
from kvnode.client.releasing import CLEAN_UP_S
from kvnode.client.run_markers import RUN_MARKER, SEAL, is_live
from kvnode.common.scheduling.tasks import racing, running
from kvnode.errors import LockLost, NotNow

NOT_HELD: Final = 1
UNAVAILABLE: Final = 69
"""``EX_UNAVAILABLE``: the command has not run, and it is unknown whether another process runs it."""
BUSY: Final = 75
"""``EX_TEMPFAIL``: the command has not run, because another process has, or had, the lock."""
_NOT_STARTED: Final = (126, 127)
"""The codes for a command that cannot be executed. Another host may be able to."""
GRACE_MIN_S: Final = 0.5
"""Shortest time between SIGTERM and SIGKILL."""
REPORT_WAIT_S: Final = 1.0
"""How long the lock may be unavailable before its holders are named."""
GIVE_UP_S: Final = 1.0
"""Timeout for destroying a session whose command never ran: the user is waiting for the exit."""
RELEASE_S: Final = 2 * CLEAN_UP_S
"""Timeout for the release. It is longer than an application's, because nothing retries after the exit."""


@dataclass(slots=True)
class LockedRun:
    """Waits for a lock, runs a command and releases the lock. The options are those of ``kvnode lock``."""

    client: KvnodeClient
    name: str
    command: Sequence[str]
    limit: int = 1
    acquire_s: float = math.inf
    """How long to wait if the first attempt finds the lock taken."""
    once_per_s: float = 0
    ttl_s: float = 15
    lock_delay_s: float = 15
    label: str = ""
    pass_stdin: bool = False
    keep_background: bool = False
    verbose: bool = False
    shell: bool = True
    exit_code: Callable[[int], int] = int
    """Translates the command's exit code. It is not called if the lock was not held to the end."""
    failure_code: Callable[[int], int] = int
    """Translates ``BUSY`` and ``UNAVAILABLE``."""
    lease: Lease = field(init=False)
    _gives_up_at: float = field(init=False, default=math.inf)
    _holding: Holding[Lock] | None = field(init=False, default=None)
    _lost: asyncio.Event = field(init=False, default_factory=asyncio.Event)

    def run(self) -> int:
        """Return the exit code."""
        self.lease = Lease(
            self.client,
            name=self.label or f"kvnode lock {self.name} at {socket.gethostname()}",
            ttl_s=self.ttl_s,
            delete=self.limit > 1,
            lock_delay_s=self.lock_delay_s,
        )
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
                holding = await self._acquire_in_time(program)
                if holding is None:
                    return NOT_HELD
                self._log("the lock is held")
                await self._claim_run()
                code = await self._run_program(program, holding.value)
                if code is None:
                    await holding.abandon()  # the lock-delay covers what the guard cannot terminate
                    return NOT_HELD
                if self.once_per_s and code in _NOT_STARTED:
                    with suppress(NotNow):
                        await self.client.delete(self._last_run_key)
                if reason := await holding.end():
                    print_message(
                        f"kvnode: the lock is lost: {reason}; the command has exited with {code}"
                    )
                    return NOT_HELD
            except LockBusy as error:
                print_message(f"kvnode: {error}")
                return self.failure_code(BUSY)
            except (NotNow, LockLost) as error:
                print_message(f"kvnode: {error}")
                return self.failure_code(UNAVAILABLE)
            finally:
                if self._holding is not None:
                    await self._holding.end()
        self._report_release(holding)  # it has been retried until the client was closed
        return self.exit_code(code)

    async def _acquire_in_time(self, program: Program) -> Holding[Lock] | None:
        """Acquire the lock, or return None after a signal.

        Raises:
            LockBusy: The wait is over.
            NotNow, LockLost: The cluster is unavailable, or the session has ended.
        """
        self._log("waiting for the lock")
        waits = self._acquire(program), self._keep_session(), program.interrupted.wait()
        async with racing(*waits) as (acquiring, keeping, _):
            if program.interrupted.is_set():
                return None
            # A waiter that gives up destroys its own session.
            if not acquiring.done() and time.monotonic() < self._gives_up_at:
                raise LockLost(keeping.result())
            try:
                await acquiring
            except LockBusy:
                within = f" within {self.acquire_s:g} s" if self.acquire_s else ""
                message = await self._with_holders(f"the lock was not acquired{within}")
                raise LockBusy(message) from None
        return self._holding

    @property
    def _last_run_key(self) -> str:
        return f"{self.name.strip('/')}/{RUN_MARKER}"

    async def _claim_run(self) -> None:
        """Record this run for ``once_per_s``. Raises ``LockBusy`` if the previous record has not expired."""
        if not self.once_per_s:
            return
        key = self._last_run_key
        run = f"on {socket.gethostname()} at {datetime.now().astimezone():%Y-%m-%d %H:%M:%S %Z}"
        while not await self.client.put(key, run, cas=0, ttl_s=self.once_per_s):
            last = await self.client.get(key, ttl=True)
            if last and is_live(last):
                when = last.value.decode(errors="replace")
                raise LockBusy(
                    f"the command was already started {when}; to repeat it, delete {key}"
                )
            if last:
                await self.client.delete(key, cas=last.modify_index)
        with suppress(NotNow):  # the marker counts without its index too
            if own := await self.client.get(key):
                sealed = f"{run}{SEAL}{own.create_index}"
                await self.client.put(key, sealed, cas=own.modify_index, ttl_s=self.once_per_s)

    async def _with_holders(self, message: str) -> str:
        return await with_lock_holders(self.client, message, self.name, self.lease.session_id)

    async def _report_wait(self) -> None:
        """Name the holders to a person who is kept waiting. In a script, waiting is normal."""
        if self.verbose or sys.stderr.isatty():
            await asyncio.sleep(REPORT_WAIT_S)
            print_message(await self._with_holders("kvnode: still waiting for the lock"))

    async def _acquire(self, program: Program) -> None:
        options = HoldOptions(
            on_lost=self._lost.set,
            on_extended=program.extend_deadline,
            is_isolated=False,  # a loop that cannot extend the deadline must not keep the lock
            replaces_session=False,
            release_s=min(RELEASE_S, 2 * self.client.requester.timeout_s),
            give_up_s=GIVE_UP_S,
            is_quiet=True,
            start_disconnected=True,
        )
        value = socket.gethostname().encode()
        await self.lease.begin()  # it waits for a leader, which is not the wait for the lock
        self._gives_up_at = time.monotonic() + self.acquire_s
        self._holding = await hold_lock(
            self.lease,
            self.name,
            value=value,
            limit=self.limit,
            wait_s=self.acquire_s,
            options=options,
        )

    async def _keep_session(self) -> str:
        """Return the reason once the waiter's session is lost, so that jobs do not pile up in an outage."""
        await runtime.poll(lambda: bool(self.lease.session_id))
        async with running(self._report_wait()):
            return await self.lease.lost()

    async def _run_program(self, program: Program, lock: Lock) -> int | None:
        """Return the exit code, or None if the lock was lost. The command has stopped in either case."""
        try:
            # With a deadline, the command is also terminated when this process is suspended.
            await program.start(self._environment(lock), self.lease.valid_until)
        except OSError as error:
            print_message(f"kvnode: {self.command[0]}: {error.strerror}")
            return 127
        program.extend_deadline(self.lease.valid_until)  # it missed any renewal during its start
        async with running(program.ended(), self._lost.wait()) as (ended, lost):
            try:
                await asyncio.wait((ended, lost), return_when=asyncio.FIRST_COMPLETED)
                if lost.done() or program.has_expired:
                    lock.lost = lock.lost or "the session was not renewed in time"
                    print_message(
                        f"kvnode: the lock is lost: {lock.lost}; the command is terminated"
                    )
                    return None
            finally:
                await program.stop()
        return int(ended.result())

    def _environment(self, lock: Lock) -> dict[str, str]:
        environment = {
            **os.environ,
            "CONSUL_LOCK_HELD": "true",
            "KVNODE_LOCK_HELD": "true",
            "KVNODE_LOCK_KEY": lock.key,
            "KVNODE_LOCK_SESSION": lock.session_id,
            "KVNODE_LOCK_FENCING_TOKEN": str(lock.index),
        }
        if self.limit > 1:  # the holders of a semaphore have no order
            del environment["KVNODE_LOCK_FENCING_TOKEN"]
        return environment

    def _report_release(self, holding: Holding[Lock]) -> None:
        release = holding.release
        assert release is not None, "called before the release"
        if not release.failure or (release.is_session_destroyed and self.limit > 1):
            self._log("the lock is released")
            return
        when = (
            "after its lock-delay" if release.is_session_destroyed else "when its session expires"
        )
        print_message(
            f"kvnode: the lock was not released, and becomes free {when}: {release.failure}"
        )

    def _log(self, text: str) -> None:
        if self.verbose:
            print_message(text)
