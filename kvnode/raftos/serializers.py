"""The encodings of replicated values."""

import json
from typing import Any

import msgpack


class MessagePackSerializer:
    """The default, which also supports bytes and integer keys."""

    @staticmethod
    def pack(data: Any) -> bytes:
        """Encode a value."""
        return bytes(msgpack.packb(data))

    @staticmethod
    def unpack(data: bytes) -> Any:
        """Decode a value."""
        return msgpack.unpackb(data, strict_map_key=False)


class JSONSerializer:
    """Stores values as JSON."""

    @staticmethod
    def pack(data: Any) -> bytes:
        """Encode a value."""
        return json.dumps(data).encode()

    @staticmethod
    def unpack(data: bytes) -> Any:
        """Decode a value."""
        return json.loads(data)
