"""Runs reads and writes with large results within the node's memory budget (RC-67).

A read whose response does not fit is discarded, and repeated once memory is reserved for it. A write cannot
be repeated, so memory for its largest possible result is reserved before it is proposed.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvnode.common.scheduling.fair_budget import STALLED_S, FairBudget, Reservation
from kvnode.errors import Overloaded
from kvnode.server.api.http import errors
from kvnode.server.api.http.messages import Respond, Response
from kvnode.server.api.http.operations import RESULT_TOO_LARGE, Write

READ_WAIT_S: Final = 2 * STALLED_S
"""How long a read waits for memory. Stalled clients are evicted within this time."""
WRITE_WAIT_S: Final = 300.0
"""How long a write waits for memory. It leaves the queue earlier if its client disconnects."""
_EXHAUSTED: Final = "the memory for responses is in use"

StartWrite = Callable[[Write, Respond], object]


class DeferredRead:
    """A read that waits for memory. It is also the callback for the response to its repetition."""

    def __init__(
        self, memory: FairBudget, client: str, size: int, repeat: Callable[[Respond], object],
        respond: Respond, *, v1: bool,
    ) -> None:  # fmt: skip
        """Call ``repeat`` once ``size`` bytes are reserved, or respond with an overload error."""
        self._memory, self._repeat, self._respond = memory, repeat, respond
        self._reservation = memory.enqueue(client, size, self._granted)
        self._timer = asyncio.get_running_loop().call_later(READ_WAIT_S, self._expire, v1)

    def _granted(self) -> None:
        self._timer.cancel()
        self._repeat(self)

    def _expire(self, v1: bool) -> None:
        del self._timer  # it refers to this object
        self(errors.error_response(Overloaded(_EXHAUSTED), v1=v1, write=False))

    def __call__(self, response: Response) -> None:
        """Send the response, which counts as unsent bytes from now on."""
        self._respond(response)
        self._memory.release(self._reservation)


async def write_within_budget(
    memory: FairBudget, client: str, write: Write, start: StartWrite, *, is_idempotent: bool
) -> Response:
    """Run a write that has a ``large_result``.

    Most results are far below their limit. So instead of waiting, the write is first tried with a limit that
    needs no reservation. An idempotent write is not, because its key would retain the failure.
    """
    assert write.large_result is not None, "other writes need no reservation"
    size, limited = write.large_result
    reservation = memory.try_reserve(client, size)
    if reservation is None:
        if not is_idempotent:
            response = await _response(memory, None, limited, start)
            if response is not RESULT_TOO_LARGE:
                return response
        try:
            async with asyncio.timeout(WRITE_WAIT_S):
                reservation = await memory.reserve(client, size)
        except TimeoutError:
            return errors.error_response(Overloaded(_EXHAUSTED), v1=write.v1, write=True)
    return await _response(memory, reservation, write, start)


def _response(
    memory: FairBudget, reservation: Reservation | None, write: Write, start: StartWrite
) -> asyncio.Future[Response]:
    """Start a write. It holds its reservation until it completes, even if the client disconnects."""
    future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()

    def respond(response: Response) -> None:
        if not future.done():
            future.set_result(response)
        # Leave the server an iteration to count the response as unsent bytes.
        future.get_loop().call_soon(memory.release, reservation)

    try:
        start(write, respond)
    except BaseException:
        memory.release(reservation)
        raise
    return future
