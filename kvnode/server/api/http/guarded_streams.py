"""Ends a stream when its token no longer has the permissions of its route."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from kvnode.errors import PermissionDenied
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import OBSERVATION_S, AccessControl
from kvnode.server.api.auth.revocation import Revocations
from kvnode.server.core.acl.permissions import Permission


async def while_allowed(
    chunks: AsyncGenerator[bytes],
    access: AccessControl,
    revocations: Revocations,
    caller: Caller,
    needs: Sequence[Permission],
) -> AsyncGenerator[bytes]:
    """Yield the chunks of an endless stream until the token loses a permission, even if the stream is
    idle then.
    """
    waiting: asyncio.Timeout | None = None
    timer: asyncio.TimerHandle

    def denial() -> PermissionDenied | None:
        try:
            lacking = [
                str(permission)
                for permission in needs
                if not access.allows(caller.secret, permission, caller.address)
            ]
        except PermissionDenied as denied:
            return denied
        return PermissionDenied(lacks=lacking[0]) if lacking else None

    def interrupt() -> None:
        if waiting is not None and not waiting.expired() and denial() is not None:
            waiting.reschedule(0)

    def observe() -> None:
        """Check the permissions of an idle stream, so that its client stays among the denials."""
        nonlocal timer
        timer = asyncio.get_running_loop().call_later(OBSERVATION_S, observe)
        interrupt()

    revocations.subscribe(caller.secret, chunks, interrupt)
    timer = asyncio.get_running_loop().call_later(OBSERVATION_S, observe)
    try:
        async with aclosing(chunks):
            while denial() is None:
                scope = waiting = asyncio.timeout(None)
                try:
                    async with scope:
                        chunk = await anext(chunks, None)
                except TimeoutError:
                    if not scope.expired():
                        raise
                    break
                finally:
                    waiting = None
                if chunk is None or denial() is not None:
                    break
                yield chunk
    finally:
        timer.cancel()
        revocations.unsubscribe(caller.secret, chunks)
    if (denied := denial()) is not None:
        access.refused(caller, denied)
