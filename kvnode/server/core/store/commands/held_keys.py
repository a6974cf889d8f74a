"""Compares the keys that sessions hold with the keys that a token may write (``acl_protect_sessions``).

The store does not interpret ACLs, so an entry carries the token's rules as ``Bounds``. The node that
authorizes the command and the nodes that apply it use the same functions.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import closing

from kvnode.server.core.store.commands.base import DECLARATIONS, Command
from kvnode.server.core.store.encoding.records import HELD, key_range
from kvnode.server.core.store.encoding.validation import is_session_id
from kvnode.server.core.store.engine import Rows

Bounds = tuple[bytes, ...]
"""The sorted keys at which write access alternately ends and begins. It is empty if all keys are writable.

They divide the keys into ranges that are numbered from 0, and the ranges with odd numbers are not writable.
"""


def controlled_sessions(command: Command, get: Callable[[bytes], bytes | None]) -> dict[int, str]:
    """Return the sessions that a command destroys or gives another key, by operation."""
    uses = DECLARATIONS[type(command)].uses_sessions
    return {
        position: session_id
        for position, session_id, key in (uses(command) if uses else ())
        # A partial ID would match the rows of other sessions.
        if is_session_id(session_id)
        and (key is None or get(HELD + session_id.encode() + key) is None)
    }


def held_ranges(
    scan_in_order: Callable[[bytes, bytes], Rows], session_id: str, bounds: Bounds
) -> Iterator[tuple[int, bytes]]:
    """Yield the number of each range in which a session holds keys, with the first such key.

    The cost is one seek for each of those ranges, however many keys the session holds.
    """
    prefix, stop = key_range(HELD, session_id.encode())
    start = prefix
    while True:
        with closing(scan_in_order(start, stop)) as rows:
            row = next(rows, None)
        if row is None:
            return
        key = row[0][len(prefix) :]
        number = bisect_right(bounds, key)
        yield number, key
        if number == len(bounds):
            return
        start = prefix + bounds[number]


def is_writable(range_number: int) -> bool:
    """Whether a range of ``Bounds`` is writable."""
    return range_number % 2 == 0
