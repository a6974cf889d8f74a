"""asyncio on the simulator's clock and network, so that the HTTP server and the probes run in it.

Each simulated process has its own event loop. Its connections are reliable streams, which stall while
the network is cut, as TCP connections do.
"""

import asyncio
import errno
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from tests.support.clock import Event, NodeClock, World
from tests.support.network import Network

LATENCY_S = 0.0005
RETRANSMIT_S = 0.2


class AsyncWorld(World):
    """A world that runs each event with the loop of its process as the running loop."""

    def __init__(self) -> None:
        super().__init__()
        self.loops: dict[NodeClock | None, SimulatedLoop] = {}
        self.listeners: dict[tuple[str, int], SimulatedListener] = {}

    def plan(
        self,
        when: float,
        clock: NodeClock | None,
        callback: Callable[..., object],
        args: tuple[Any, ...],
    ) -> Event:
        if loop := self.loops.get(clock):
            return super().plan(when, clock, loop.enter, (callback, *args))
        return super().plan(when, clock, callback, args)


class SimulatedLoop(asyncio.BaseEventLoop):
    """The event loop of one process. An exception in a callback ends the simulation."""

    def __init__(self, world: AsyncWorld, network: Network, clock: NodeClock, ip: str) -> None:
        super().__init__()
        self.world = world
        self.network = network
        self.host = clock.name
        self.ip = ip
        self.time = clock.time
        self.streams: dict[_Stream, None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}
        """In the order of their creation, which ``asyncio.all_tasks`` does not keep."""
        self._is_ending = False
        world.loops[clock] = self

    def enter(self, callback: Callable[..., object], *args: Any) -> None:
        """Call a function while this loop is the running one."""
        if self.is_closed():
            return
        asyncio._set_running_loop(self)
        try:
            callback(*args)
        finally:
            asyncio._set_running_loop(None)

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Run the whole world until a coroutine has finished."""
        task = self.create_task(work)
        while not task.done():
            assert self.world.step(), "no events are left"
        return task.result()

    def end(self) -> None:
        """Reset the connections and cancel the tasks of a process that died. The loop closes within 1 s."""
        self._is_ending = True
        for listener in list(self.world.listeners.values()):
            if listener.loop is self:
                listener.close()
        for stream in list(self.streams):
            stream.abort()
        for task in list(self._tasks):
            task.cancel()
        self.world.after(1.0, self.close)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self.world.after(0.0, self._run_handle, handle)
        return handle

    def call_at(
        self, when: float, callback: Any, *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self.world.after(when - self.time(), self._run_handle, handle)
        return handle

    def _run_handle(self, handle: asyncio.Handle) -> None:
        if not handle.cancelled():
            self.enter(handle._run)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self._is_ending:
            raise AssertionError(f"{self.host}: {context['message']}") from context.get("exception")

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        async def run() -> Any:
            return func(*args)

        return self.create_task(run())

    async def create_connection(
        self, protocol_factory: Any, host: str, port: int, **_: Any
    ) -> tuple[asyncio.Transport, Any]:
        target = next(loop.host for loop in self.world.loops.values() if loop.ip == host)
        await asyncio.sleep(2 * LATENCY_S)
        while not self.network.passes(self.host, target):  # noqa: ASYNC110
            await asyncio.sleep(1.0)  # Linux repeats a SYN after a second.
        listener = self.world.listeners.get((host, port))
        if listener is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near = _Stream(self)
        far = _Stream(listener.loop)
        near.peer = far
        far.peer = near
        listener.loop.call_soon(far.open, listener.make_protocol)
        near.open(protocol_factory)
        return near, near.protocol


class SimulatedListener:
    """A listening port."""

    def __init__(self, loop: SimulatedLoop, port: int, make_protocol: Any) -> None:
        self.loop = loop
        self.port = port
        self.make_protocol = make_protocol
        loop.world.listeners[loop.ip, port] = self

    def close(self) -> None:
        self.loop.world.listeners.pop((self.loop.ip, self.port), None)


class _Stream(asyncio.Transport):
    """One end of a connection, with unlimited buffers."""

    peer: _Stream
    protocol: asyncio.Protocol

    def __init__(self, loop: SimulatedLoop) -> None:
        super().__init__()
        self._loop = loop
        self._incoming: deque[Callable[[], None]] = deque()
        self._is_closed = False
        self._is_paused = False

    def open(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        self._loop.streams[self] = None
        self._extra["peername"] = (self.peer._loop.ip, 0)
        self.protocol = make_protocol()
        self.protocol.connection_made(self)

    def write(self, data: bytes) -> None:
        if data and not self._is_closed:
            self.peer._expect(partial(self.peer._receive, bytes(data)))

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            del self._loop.streams[self]
            self.peer._expect(self.peer.close)
            self._loop.call_soon(self.protocol.connection_lost, None)

    abort = close

    def _expect(self, arrival: Callable[[], None]) -> None:
        if not self._incoming:
            self._loop.call_later(LATENCY_S, self._deliver)
        self._incoming.append(arrival)

    def _deliver(self) -> None:
        loop = self._loop
        while self._incoming and not self._is_closed:
            if self._is_paused or not loop.network.passes(self.peer._loop.host, loop.host):
                loop.call_later(RETRANSMIT_S, self._deliver)
                return
            self._incoming.popleft()()

    def _receive(self, data: bytes) -> None:
        self.protocol.data_received(data)

    def is_closing(self) -> bool:
        return self._is_closed

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass
