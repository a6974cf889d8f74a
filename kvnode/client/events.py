"""A parser for server-sent events (WHATWG HTML §9.2)."""

from typing import Final, NamedTuple

from kvnode.errors import RemoteProtocolError

BLOCK_BYTES_MAX: Final = 64 * 1024 * 1024
"""The maximum size of an event."""


class Event(NamedTuple):
    """One server-sent event."""

    name: str
    """The event type, or empty."""
    id: str
    """The event ID. If it is empty, the previous ID still applies."""
    data: str
    comment: str


class EventParser:
    """Splits a stream of bytes into events; does no I/O."""

    def __init__(self) -> None:
        """Create a parser with an empty buffer."""
        self._parts: list[bytes] = []
        self._size = 0

    def feed(self, data: bytes) -> list[Event]:
        """Consume bytes, and return the events that they complete.

        Raises:
            RemoteProtocolError: An event is too large or is not valid UTF-8.
        """
        if b"\n" not in data:  # part of a large event, which is joined only once it is complete
            self._keep(data)
            return []
        text = b"".join((*self._parts, data))
        self._parts, self._size = [], 0
        *blocks, rest = text.split(b"\n\n")
        if rest:
            self._keep(rest)
        return [_parse(block) for block in blocks]

    def _keep(self, data: bytes) -> None:
        self._size += len(data)
        if self._size > BLOCK_BYTES_MAX:
            raise RemoteProtocolError(f"an event is larger than {BLOCK_BYTES_MAX} bytes")
        self._parts.append(data)


def _parse(block: bytes) -> Event:
    fields: dict[str, list[str]] = {"event": [], "id": [], "data": [], "": []}
    try:
        lines = block.decode().split("\n")
    except UnicodeDecodeError as error:
        raise RemoteProtocolError("an event is not valid UTF-8") from error
    for line in lines:
        name, _, value = line.partition(":")
        if name in fields:
            fields[name].append(value.removeprefix(" "))
    name, event_id = (fields[key][-1] if fields[key] else "" for key in ("event", "id"))
    return Event(name, event_id, "\n".join(fields["data"]), "\n".join(fields[""]))
