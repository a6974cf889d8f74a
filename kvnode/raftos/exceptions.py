"""The exception that raftos programs catch."""

from kvnode.errors import KvnodeError


class NotALeaderException(KvnodeError):
    """Never raised, because every node accepts reads and writes."""
