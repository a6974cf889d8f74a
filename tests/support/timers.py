"""Shortens the timers that last an hour or more, so that they fire during a test."""

from typing import Final

SHORT_S: Final = 10
"""Long enough that a busy machine does not make a running member look dead."""
SHORT_TIMERS: Final = {
    "read_replica_grace_s": SHORT_S,
    "dead_server_grace_s": SHORT_S,
    "finalize_after_s": 1,
    "old_data_keep_s": 1,
    "history_keep_s": 1,
}
