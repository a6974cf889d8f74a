"""Bounds on what nodes send to each other: senders keep to them, and receivers refuse more.

The bounds of senders are calculated from those of receivers, since a message that is refused would be sent
again and again, and its receiver would never catch up. Nodes of version 0.1.0 have the same bounds. A bound
for receiving may be raised at any time, one for sending only once no such node can be in the cluster.
"""

from __future__ import annotations

from typing import Final

FRAME_BYTES_MAX: Final = 8 * 1024 * 1024 + 64 * 1024
"""One frame, without its header."""
ENVELOPE_BYTES: Final = 4096
"""Reserved in a frame for what surrounds one entry, one forwarded command or one row of a snapshot."""
ARRAY_LEN_MAX: Final = 8192
"""Elements of any array in a frame."""
MAP_LEN_MAX: Final = 8192

UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Bytes that wait to be sent on one connection. A node takes a peer for dead when twice as many wait for it,
so no node requests more at a time than this and one frame."""

ENTRY_BYTES_MAX: Final = FRAME_BYTES_MAX - ENVELOPE_BYTES
"""The data of one entry, which must fit into a frame to reach other nodes."""
ENTRY_OVERHEAD: Final = 64
"""Bytes counted per entry besides its data: header on disk and on the wire, and the objects in memory."""
APPEND_BYTES_MAX: Final = 1 << 20
"""Entries in one message, as counted; one entry always fits."""
APPEND_ENTRIES_MAX: Final = ARRAY_LEN_MAX
"""Entries in one message, however short they are."""
APPEND_ENTRIES_TAKEN_MAX: Final = APPEND_BYTES_MAX // ENTRY_OVERHEAD
"""Entries that a leader of version 0.1.0 may put into one message: it only counts bytes."""

MEMBERSHIP_BYTES_MAX: Final = 1024 * 1024
"""A membership, in an entry or with a snapshot."""

ADDRESSES_MAX: Final = 128
"""Addresses that are asked in one round: more than the largest ``--bootstrap-expect``."""
ASKS_MAX: Final = 2 * ADDRESSES_MAX
"""Addresses that are asked at a time: those of a round, and as many for invitations and pledges."""
