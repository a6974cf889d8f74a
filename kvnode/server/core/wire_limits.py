"""Size limits of the peer protocol. Senders stay within them, and receivers reject anything larger.

The limits for sending are derived from those for receiving, because a rejected message would be resent
forever and its receiver would never catch up. A receive limit may be raised at any time, but a send limit
only once no node with the old limit can be in the cluster.
"""

from typing import Final

FRAME_BYTES_MAX: Final = 8 * 1024 * 1024 + 64 * 1024
"""Maximum size of a frame, excluding its header."""
ENVELOPE_BYTES: Final = 4096
"""Space reserved in a frame for the encoding around one entry, forwarded command or snapshot row."""
ARRAY_LEN_MAX: Final = 8192
"""Maximum number of elements of any array in a frame."""
MAP_LEN_MAX: Final = 8192

UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on the unsent bytes of one connection. A node considers a peer dead when twice this amount is
queued for it, so no node requests more than this plus one frame at a time.
"""

ENTRY_BYTES_MAX: Final = FRAME_BYTES_MAX - ENVELOPE_BYTES
"""Maximum size of an entry's data. It must fit in one frame to be replicated."""
ENTRY_OVERHEAD: Final = 64
"""Bytes counted per entry in addition to its data, for headers and in-memory objects."""
APPEND_BYTES_MAX: Final = 1 << 20
"""Maximum size of the entries in one message, including overhead. A single entry may exceed it."""
APPEND_ENTRIES_MAX: Final = ARRAY_LEN_MAX
"""Maximum number of entries sent in one message."""

MEMBERSHIP_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of an encoded membership, in an entry or a snapshot."""

ADDRESSES_MAX: Final = 128
"""Maximum number of addresses probed per round. It exceeds the largest ``--bootstrap-expect``."""
ADDRESS_REQUESTS_MAX: Final = 2 * ADDRESSES_MAX
"""Maximum number of concurrent requests to bare addresses: one probe round, plus invitations and pledges."""
