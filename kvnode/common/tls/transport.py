"""TLS as a layer between the event loop's transport and the application's protocol.

The TLS support of asyncio and uvloop is not used, because it closes the connection as soon as the
client half-closes and drops later writes. A client that sends a request, half-closes and then reads
would get no response. It also retains the memory of its largest backlog until the connection closes.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

_RECORD_BYTES: Final = 16_384
"""Maximum payload of a TLS record (RFC 8446 §5.1). A read of this size leaves nothing buffered in
OpenSSL.
"""
_SLICE_BYTES: Final = 4 * _RECORD_BYTES
"""A ``MemoryBIO`` never shrinks, so data passes through it in slices. Otherwise, an idle connection would
retain the memory of its largest message.
"""
_NO_PROTOCOL: Final = asyncio.Protocol()
"""Placeholder for the application's protocol before the handshake and after the connection is lost."""


class TlsTransport(asyncio.Protocol):
    """One end of a TLS connection: a protocol for the socket, and a transport for the application.

    As without TLS, a client can half-close and still receive its response. Both ``close_notify`` and a
    TCP FIN without it count as EOF. Truncation is not a risk, because HTTP and peer frames delimit
    their own messages.
    """

    __slots__ = (
        "_eof_pending",
        "_error",
        "_has_partial_record",
        "_incoming",
        "_input_closed",
        "_is_closing",
        "_is_paused",
        "_make_protocol",
        "_outgoing",
        "_protocol",
        "_shutdown_timeout_s",
        "_socket",
        "_timer",
        "_tls",
        "_tls_info",
        "outcome",
    )

    def __init__(
        self,
        context: ssl.SSLContext,
        make_protocol: Callable[[], asyncio.Protocol],
        *,
        shutdown_timeout_s: float,
        server_name: str | None = None,
    ) -> None:
        """Create the TLS layer for a new connection.

        Args:
            context: The context for the handshake.
            make_protocol: Creates the application's protocol, after the handshake.
            shutdown_timeout_s: How long ``close`` waits for the peer to close its side.
            server_name: For a client, the name that the server's certificate must have.
        """
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_name is None,
            server_hostname=server_name,
        )
        self._tls_info: dict[str, Any] = {"sslcontext": context, "ssl_object": self._tls}
        self._make_protocol = make_protocol
        self._shutdown_timeout_s = shutdown_timeout_s
        self._protocol = _NO_PROTOCOL
        self._socket = cast("asyncio.Transport", None)
        self._timer: asyncio.TimerHandle | None = None
        self._has_partial_record = True
        """Whether OpenSSL may hold the beginning of a record."""
        self._is_paused = False
        self._input_closed = False
        """Set once either side has closed. Any further input is discarded."""
        self._eof_pending = False
        """EOF arrived while reading was paused, and is delivered when the application resumes."""
        self._is_closing = False
        self._error: ssl.SSLError | None = None
        """Why a record could not be decrypted. The application gets it when the connection is lost."""
        self.outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        """Resolves to the handshake error, or to None once the application has the connection."""

    # -- protocol methods, called by the socket's transport ----------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the socket's transport. A client also starts the handshake."""
        self._socket = cast("asyncio.Transport", transport)
        if not self._tls.server_side:
            self._handshake()

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail an unfinished handshake, or notify the application."""
        self._is_closing = self._input_closed = True
        if self._timer is not None:
            self._timer.cancel()
        if not self.outcome.done():
            self.outcome.set_result(exc or ConnectionResetError("closed during the handshake"))
        protocol, self._protocol = self._protocol, _NO_PROTOCOL
        protocol.connection_lost(self._error or exc)

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or decrypt the data and pass it to the application."""
        if self._input_closed:
            return
        if self._protocol is _NO_PROTOCOL:
            self._incoming.write(data)
            self._handshake()
        else:
            self._read(data)

    def eof_received(self) -> bool:
        """Pass EOF to the application, and keep the connection open if it still wants to write."""
        if not self._input_closed:
            self._input_closed = True
            self._deliver_eof()
        return not self._is_closing

    def pause_writing(self) -> None:
        """Tell the application that the write buffer is full."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Tell the application that the write buffer has drained."""
        self._protocol.resume_writing()

    # -- TLS ------------------------------------------------------------------------------------------

    def _handshake(self) -> None:
        if self.outcome.done():
            return  # the handshake has timed out or was canceled
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self.outcome.set_result(error)
            self._close_after_error()
            return
        self._flush()
        self._tls_info["peercert"] = self._tls.getpeercert()
        self._protocol = self._make_protocol()
        # A compiled class cannot also inherit from ``asyncio.Transport``.
        self._protocol.connection_made(cast("asyncio.Transport", self))
        self.outcome.set_result(None)
        if not self._input_closed:
            self._read(b"")  # records may have arrived together with the handshake

    def _read(self, data: bytes) -> None:
        chunks: list[bytes] = []
        try:
            for at in range(0, max(len(data), 1), _SLICE_BYTES):
                self._decrypt(data[at : at + _SLICE_BYTES], chunks)
        except ssl.SSLError as error:
            self._error = error.with_traceback(None)  # a traceback would form a reference cycle
        self._flush()  # OpenSSL responds to some records itself
        if chunks:
            self._protocol.data_received(chunks[0] if len(chunks) == 1 else b"".join(chunks))
        if self._error is not None:
            self._close_after_error()
        elif self._input_closed:
            self._deliver_eof()

    def _decrypt(self, data: bytes, chunks: list[bytes]) -> None:
        """Append the content of each record that ``data`` completes to ``chunks``."""
        self._incoming.write(data)
        try:
            while (pending := self._incoming.pending) and not self._input_closed:
                # The size is allocated, and the content of a whole record is shorter than the record.
                size = _RECORD_BYTES if self._has_partial_record else min(pending, _RECORD_BYTES)
                chunk = self._tls.read(size)
                self._has_partial_record = False
                if chunk:
                    chunks.append(chunk)
                else:
                    self._input_closed = True
        except ssl.SSLWantReadError:
            self._has_partial_record = True

    def _encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        sent = self._tls.write(data)
        while sent < len(data):  # a partial write: encrypt the rest record by record
            sent += self._tls.write(memoryview(data)[sent:])
        return self._outgoing.read()

    def _deliver_eof(self) -> None:
        self._eof_pending = self._is_paused
        if self._is_closing or self._is_paused:
            return
        if not self._protocol.eof_received():
            self.close()

    def _close_after_error(self) -> None:
        """Close the connection after a fatal TLS error, and send OpenSSL's alert first."""
        self._is_closing = self._input_closed = True
        self._flush()
        self._socket.close()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._socket.write(self._outgoing.read())

    # -- transport methods, called by the application ----------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send ``data``."""
        if self._is_closing or not data:
            return
        if len(data) <= _SLICE_BYTES:
            self._socket.write(self._encrypt(data))
            return
        view, starts = memoryview(data), range(0, len(data), _SLICE_BYTES)
        self._socket.write(b"".join([self._encrypt(view[at : at + _SLICE_BYTES]) for at in starts]))

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        """Replace the application's protocol."""
        self._protocol = protocol

    @property
    def socket_transport(self) -> asyncio.Transport:
        """The transport that carries the encrypted data."""
        return self._socket

    def can_write_eof(self) -> bool:
        """Return False, because this end cannot be half-closed."""
        return False

    def close(self) -> None:
        """Flush buffered data, then wait briefly for the peer to close its side.

        An immediate close would reset the connection if the peer is still sending, and the peer
        might never see the response.
        """
        if self._is_closing:
            return
        self._is_closing = True
        with suppress(ssl.SSLError):  # the peer has not sent its ``close_notify`` yet
            self._tls.unwrap()
        self._flush()
        if self._input_closed:
            self._socket.close()
            return
        self._input_closed = True
        self._socket.resume_reading()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._shutdown_timeout_s, self._socket.close)

    def abort(self) -> None:
        """Close the connection immediately and discard buffered data."""
        self._is_closing = self._input_closed = True
        self._socket.abort()

    def is_closing(self) -> bool:
        """Whether the connection is closing or closed."""
        return self._is_closing or self._socket.is_closing()

    def pause_reading(self) -> None:
        """Stop delivering data until ``resume_reading`` is called."""
        self._is_paused = True
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Resume delivering data, including a deferred EOF."""
        self._is_paused = False
        self._socket.resume_reading()
        if self._eof_pending:
            self._eof_pending = False
            asyncio.get_running_loop().call_soon(self._deliver_eof)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the watermarks for ``pause_writing`` and ``resume_writing``, in encrypted bytes."""
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that have not been sent yet."""
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the TLS session or the underlying socket."""
        if name in self._tls_info:
            return self._tls_info[name]
        return self._socket.get_extra_info(name, default)
