"""The records of the rate limits that operators set for single clients (see ``http.server.throttle``)."""

from struct import Struct
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import CLIENT_LIMITS, MARK_BYTES, key_range, marked
from kvnode.server.core.store.engine import Row, RowSource

CLIENT_LIMITS_MAX: Final = 256
"""Changing this would make replicas diverge."""
NAME_CHARACTERS_MAX: Final = 128
"""The longest client or accessor ID in an archive. 0.8.0 rejects an archive with a longer one."""
RATE_SCALE: Final = 1000
"""Rates are stored in thousandths of a request per second."""
_VERSION: Final = 1
_HEAD: Final = Struct("<BQ")
"""The version and the scaled rate. The accessor ID follows."""


class ClientLimit(NamedTuple):
    """The rate at which each node starts the requests of one token or address."""

    client: str
    """An IP address, a token's ``auth.users.token_identity``, or the accessor ID of a deleted token."""
    accessor: str
    """The accessor ID by which the operator named the token. Empty for an address."""
    scaled_rate: int

    @property
    def rate(self) -> float:
        """The rate in requests per second."""
        return self.scaled_rate / RATE_SCALE

    @property
    def name(self) -> str:
        """The accessor ID or the address."""
        return self.accessor or self.client

    def row(self) -> Row:
        """Return the raw key and the record."""
        raw = CLIENT_LIMITS + self.client.encode()
        return raw, marked(raw, _HEAD.pack(_VERSION, self.scaled_rate) + self.accessor.encode())


def read_client_limits(source: RowSource) -> dict[str, ClientLimit]:
    """Return all limits by client. Raises ``CorruptLog`` if a record has an unknown format."""
    limits = [decode_client_limit(*row) for row in source.scan(*key_range(CLIENT_LIMITS, b""))]
    return {limit.client: limit for limit in limits}


def decode_client_limit(raw: bytes, record: bytes) -> ClientLimit:
    """Decode a row. Raises ``CorruptLog`` if it has an unknown format."""
    accessor_at = MARK_BYTES + _HEAD.size
    if len(record) < accessor_at or record[MARK_BYTES] != _VERSION:
        raise CorruptLog(f"the client limit {raw!r} has an unknown format")
    _, scaled_rate = _HEAD.unpack_from(record, MARK_BYTES)
    accessor = record[accessor_at:].decode(errors="replace")
    return ClientLimit(raw[1:].decode(errors="replace"), accessor, scaled_rate)
