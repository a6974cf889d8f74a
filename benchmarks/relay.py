"""A TCP relay on loopback that delays every byte."""

import asyncio
from contextlib import suppress


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter, delay_s: float) -> None:
    def deliver(data: bytes) -> None:
        if not sink.is_closing():
            sink.write(data)

    try:
        with suppress(OSError):
            while data := await source.read(65536):
                asyncio.get_running_loop().call_later(delay_s, deliver, data)
        await asyncio.sleep(delay_s)
    finally:
        sink.close()


async def relay(
    port: int, delay_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Connect an accepted connection to ``port``, with the delay in each direction."""
    try:
        node_reader, node_writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:  # the node has not started yet
        writer.close()
        return
    await asyncio.gather(_copy(reader, node_writer, delay_s), _copy(node_reader, writer, delay_s))
