"""Transfers a snapshot in chunks on a dedicated connection, with backpressure (RC-41).

    sender                              receiver
    BEGIN term, meta            →       handler.on_snapshot_begin
                                ←       ACCEPTED yes | no, reason
    CHUNK number, crc, bytes    →       handler.on_snapshot_chunk … done
                                ←       ACK number          (the window limits unacknowledged chunks)
    END chunks, bytes           →       handler.on_snapshot_end … done
                                ←       DONE yes | no, reason   ("yes": the snapshot is durable)

Each chunk carries its CRC-32, and END carries the chunk count and total size (RC-36). A chunk that a
bug loses or duplicates is therefore detected before it reaches the store. Any error aborts the stream
at both ends. A retry starts again from the first chunk.

If chunks queue up in front of the network, the sender compresses them (DEFLATED instead of CHUNK). On a fast
network, compressing would take longer than sending.
"""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from isal import isal_zlib
from isal.isal_zlib import crc32

from kvnode.errors import KvnodeError, PeerUnreachable, RemoteProtocolError
from kvnode.server.core.raft.types import SnapshotMeta
from kvnode.server.replication.ports import Done, Hello, TransportHandler
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.codec import INT_LIMIT, decode_meta, encode_meta
from kvnode.server.replication.transport.connection import PeerConnection
from kvnode.server.replication.transport.framing import pack_frame

CHUNK_SLACK_BYTES = 1024
"""Space reserved for the other fields of a chunk's frame."""
BACKLOG_BYTES = 1 << 20
_BACKLOG_CHUNKS: Final = 32
"""The network counts as slow once this many consecutive chunks found ``BACKLOG_BYTES`` of unsent data."""


class SnapshotStreamSender:
    """The sending end. Call ``run``; the connection calls the other methods."""

    def __init__(self, connection: PeerConnection) -> None:
        """Take over an established connection on the snapshot lane."""
        self._connection = connection
        self._settings = connection.owner.settings
        self._changed = asyncio.Event()
        self._lost = not connection.is_open  # it may have closed since it was dialed
        self._accepted: tuple[bool, str] | None = None
        self._finished: tuple[bool, str] | None = None
        self._end_sent = False
        self._sent = 0
        self._acknowledged = 0
        self._bytes = 0
        self._unacknowledged: deque[int] = deque()
        """Sizes of the chunks in flight."""
        self._backlogged = 0
        connection.snapshot = self

    async def run(
        self, term: int, meta: SnapshotMeta, next_chunk: Callable[[Done[bytes]], None]
    ) -> None:
        """Send the whole snapshot, and return once the peer confirms that it is durable.

        Raises:
            PeerUnreachable: The stream was rejected, stalled or interrupted, or the peer could not
                store it.
            KvnodeError: ``next_chunk`` failed.
        """
        self._send((framing.SNAPSHOT_BEGIN, term, *encode_meta(meta)))
        stall_s = self._settings.snapshot_stall_s
        await self._until(lambda: self._accepted is not None, stall_s)
        self._check(self._accepted)
        while chunk := await self._next(next_chunk):
            if len(chunk) > self._settings.frame_bytes_max - CHUNK_SLACK_BYTES:
                raise KvnodeError(f"a snapshot chunk of {len(chunk)} bytes does not fit a frame")
            await self._until(self._is_window_open, stall_s)
            self._check(self._finished)
            kind, data = await self._encode(chunk)
            self._sent += 1
            self._bytes += len(chunk)
            self._unacknowledged.append(len(chunk))
            self._send((kind, self._sent, crc32(chunk), data))
        self._end_sent = True
        self._send((framing.SNAPSHOT_END, self._sent, self._bytes))
        await self._until(lambda: self._finished is not None, self._settings.snapshot_commit_s)
        self._check(self._finished)

    def on_frame(self, frame: tuple[Any, ...]) -> None:
        """Handle a response from the receiver."""
        match frame:
            case (framing.SNAPSHOT_ACCEPTED, bool(ok), str(text)) if self._accepted is None:
                self._accepted = (ok, text[:200])
            case (framing.SNAPSHOT_ACK, int(number)) if number == self._acknowledged + 1:
                if number > self._sent:
                    raise RemoteProtocolError(
                        "a snapshot chunk was acknowledged before it was sent"
                    )
                self._acknowledged = number
                self._unacknowledged.popleft()
            case (framing.SNAPSHOT_DONE, bool(ok), str(text)) if self._finished is None:
                if ok and not self._end_sent:
                    raise RemoteProtocolError("a snapshot was stored before its end was sent")
                self._finished = (ok, text[:200])
            case _:
                raise RemoteProtocolError("unexpected response in a snapshot stream")
        self._changed.set()

    def on_lost(self) -> None:
        """Wake ``run`` so that it fails, because the connection was lost."""
        self._lost = True
        self._changed.set()

    def _send(self, frame: tuple[Any, ...]) -> None:
        self._connection.send(pack_frame(frame, self._settings.frame_bytes_max))

    async def _encode(self, chunk: bytes) -> tuple[int, bytes]:
        """Return a chunk's frame kind and data. Once begun, compression lasts for as long as it helps."""
        if self._backlogged < _BACKLOG_CHUNKS:
            has_backlog = self._connection.write_buffer_size() >= BACKLOG_BYTES
            self._backlogged = self._backlogged + 1 if has_backlog else 0
            return framing.SNAPSHOT_CHUNK, chunk
        deflated = await asyncio.to_thread(isal_zlib.compress, chunk, 1)
        if len(deflated) < len(chunk) * 3 // 4:
            return framing.SNAPSHOT_DEFLATED, deflated
        self._backlogged = 0
        return framing.SNAPSHOT_CHUNK, chunk

    async def _next(self, next_chunk: Callable[[Done[bytes]], None]) -> bytes:
        """Get the next chunk from the driver. Fails early if the peer aborts or the connection is lost."""
        results: list[bytes | KvnodeError] = []

        def done(chunk: bytes | None, error: KvnodeError | None) -> None:
            results.append(error if error is not None else chunk or b"")
            self._changed.set()

        next_chunk(done)
        await self._until(lambda: bool(results), self._settings.snapshot_stall_s)
        self._check(self._finished)
        chunk = results[0]
        if isinstance(chunk, KvnodeError):
            raise chunk
        return chunk

    async def _until(self, ready: Callable[[], bool], timeout_s: float) -> None:
        """Wait until ``ready()`` is true or the peer ends the stream. Every event restarts the timeout."""
        while not (ready() or self._finished is not None):
            if self._lost:
                raise PeerUnreachable(f"snapshot transfer interrupted: {self._connection.reason}")
            self._changed.clear()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._changed.wait()
            except TimeoutError as error:
                raise PeerUnreachable(f"snapshot transfer stalled for {timeout_s} s") from error

    def _is_window_open(self) -> bool:
        sizes = self._unacknowledged
        settings = self._settings
        return len(sizes) < settings.snapshot_window and sum(sizes) < settings.snapshot_window_bytes

    def _check(self, verdict: tuple[bool, str] | None) -> None:
        if verdict is not None and not verdict[0]:
            raise PeerUnreachable(f"the peer rejected the snapshot: {verdict[1]}")


class SnapshotStreamReceiver:
    """The receiving end. It passes one chunk at a time to the handler and acknowledges it once stored."""

    def __init__(
        self,
        connection: PeerConnection,
        sender: Hello,
        handler: TransportHandler,
        finished: Callable[[SnapshotStreamReceiver, bool], None],
    ) -> None:
        """Create the receiver. ``finished`` is called exactly once, with whether the stream succeeded."""
        self.connection = connection
        self.sender = sender
        self.term = 0
        self._handler = handler
        self._finished = finished
        self._window = connection.owner.settings.snapshot_window
        self._window_bytes = connection.owner.settings.snapshot_window_bytes
        self._waiting: deque[bytes] = deque()
        self._busy = False
        self._over = False
        self._end_seen = False
        self._end_given = False
        self._received = 0
        self._bytes = 0
        self._written = 0

    def begin(self, frame: tuple[Any, ...], rejection: str) -> None:
        """Handle the BEGIN frame. A non-empty ``rejection`` rejects the stream with that reason.

        Raises:
            RemoteProtocolError: The frame is malformed.
        """
        _, term, *raw_meta = frame
        if type(term) is not int or not 0 <= term < INT_LIMIT:
            raise RemoteProtocolError("malformed term")
        meta = decode_meta(tuple(raw_meta))
        self.term = term
        if not rejection and not self._handler.on_snapshot_begin(self.sender, term, meta):
            rejection = "not accepting a snapshot now"
        if rejection:
            self._over = True
            self._send((framing.SNAPSHOT_ACCEPTED, False, rejection))
            self.connection.close(f"snapshot rejected: {rejection}")
            self._finished(self, False)
        else:
            self._send((framing.SNAPSHOT_ACCEPTED, True, ""))

    def on_frame(self, frame: tuple[Any, ...]) -> None:
        """Handle a CHUNK or END frame."""
        if self._over or self._end_seen:
            raise RemoteProtocolError("the snapshot stream has already ended")
        match frame:
            case (framing.SNAPSHOT_CHUNK, int(number), int(crc), bytes(chunk)):
                self._on_chunk(number, crc, chunk)
            case (framing.SNAPSHOT_DEFLATED, int(number), int(crc), bytes(data)):
                bytes_max = self.connection.owner.settings.frame_bytes_max
                self._on_chunk(number, crc, _inflate(data, bytes_max))
            case (framing.SNAPSHOT_END, int(count), int(length)):
                if count != self._received or length != self._bytes:
                    raise RemoteProtocolError("the snapshot stream is not complete")
                self._end_seen = True
                self._deliver_next()
            case _:
                raise RemoteProtocolError("not part of a snapshot stream")

    def on_lost(self) -> None:
        """Discard the received data, because the connection was lost."""
        if not self._over:
            self._fail("")

    def _on_chunk(self, number: int, crc: int, chunk: bytes) -> None:
        if number != self._received + 1 or number - self._written > self._window:
            raise RemoteProtocolError(f"snapshot chunk {number} is out of order")
        if sum(map(len, self._waiting)) >= self._window_bytes:
            raise RemoteProtocolError(f"snapshot chunk {number} exceeds the window")
        if not chunk or crc32(chunk) != crc:
            raise RemoteProtocolError(f"snapshot chunk {number} was corrupted in transit")
        self._received = number
        self._bytes += len(chunk)
        self._waiting.append(chunk)
        self._deliver_next()

    def _deliver_next(self) -> None:
        """Pass the next chunk, or the end of the stream, to the handler unless it is busy."""
        if self._busy or self._over:
            return
        if self._waiting:
            self._busy = True
            self._handler.on_snapshot_chunk(self.sender, self._waiting.popleft(), self._chunk_done)
        elif self._end_seen:
            self._busy = self._end_given = True
            self._handler.on_snapshot_end(self.sender, True, self._end_done)

    def _chunk_done(self, error: KvnodeError | None) -> None:
        self._busy = False
        if self._over:
            return
        if error is not None:
            self._fail(f"a chunk was not stored: {error}")
            return
        self._written += 1
        self._send((framing.SNAPSHOT_ACK, self._written))
        self._deliver_next()

    def _end_done(self, error: KvnodeError | None) -> None:
        if self._over:
            return
        self._over = True
        self._send(
            (framing.SNAPSHOT_DONE, error is None, "" if error is None else str(error)[:200])
        )
        self.connection.close("snapshot stream finished")
        self._finished(self, error is None)

    def _fail(self, text: str) -> None:
        """Abort the stream, and send ``text`` to the peer if the connection is still open."""
        self._over = True
        self._waiting.clear()
        self._send((framing.SNAPSHOT_DONE, False, text[:200]))
        self.connection.close(text)
        if not self._end_given:
            self._handler.on_snapshot_end(self.sender, False, _ignore)
        self._finished(self, False)

    def _send(self, frame: tuple[Any, ...]) -> None:
        self.connection.send(pack_frame(frame))


def _inflate(data: bytes, bytes_max: int) -> bytes:
    """Decompress a chunk. One that exceeds ``bytes_max`` is truncated, and so fails its checksum."""
    try:
        return zlib.decompressobj().decompress(data, bytes_max)
    except zlib.error as error:
        raise RemoteProtocolError(f"a snapshot chunk could not be decompressed: {error}") from error


def _ignore(_: KvnodeError | None) -> None:
    """Ignore the result of discarding an aborted stream."""
