"""The summary of one write in ``GET /log/``, and the filters that select writes by it."""

from typing import Final, NamedTuple

from kvnode.server.api.http.kv_serializers import cause_json, stamp_json
from kvnode.server.api.http.messages import json_string
from kvnode.server.core.store.encoding.history import Stamp, change_bytes, change_key, revision_size
from kvnode.server.core.store.encoding.records import Cause
from kvnode.server.core.store.encoding.retention import common_prefix
from kvnode.server.core.store.past import Past

_NAMES_MAX: Final = 3
"""The number of keys that the summary of a write names."""
_AUTOMATIC: Final = frozenset({Cause.EXPIRE, Cause.SESSION_END})
_OPERATIONS: Final = {int(cause): cause_json(cause).decode().strip('"') for cause in Cause}
KINDS: Final = tuple(dict.fromkeys(("create", "change", "delete", *_OPERATIONS.values())))
"""The values of ``kind``: three effects, and the operations."""
_EXCLUSIVE_KINDS: Final = frozenset({"copy", "move"})
"""These operations share their write with no other one."""


class WriteSummary:
    """The visible changes of one write.

    Attributes:
        names: The first few keys. Empty if the write has no visible effect.
        prefix: The common prefix of all keys.
        size: The bytes that the changes count toward the limit of the history.
        has_client_delete: Whether a client removed a key, as opposed to a TTL or a session.
    """

    def __init__(self, index: int) -> None:
        self.index = index
        self.stamp: Stamp | None = None
        self.created = 0
        self.changed = 0
        self.deleted = 0
        self.size = 0
        self.has_client_delete = False
        self.causes: set[int] = set()
        self.names: list[bytes] = []
        self.prefix = b""

    def add(self, past: Past, key: bytes) -> None:
        """Count the change of a key. Keys must arrive in descending order."""
        change = past.change(key, self.index)
        assert change is not None, "its row was just read"
        if past.is_deletion(key, self.index, change.cause):
            if not change.record:
                return  # the write created and deleted it
            self.deleted += 1
            self.has_client_delete |= change.cause not in _AUTOMATIC
        elif change.record:
            self.changed += 1
        else:
            self.created += 1
        self.size += change_bytes(change_key(self.index, key), revision_size(change.record))
        self.stamp = self.stamp or past.stamp(key, self.index, change)
        self.prefix = common_prefix(self.prefix, key) if self.names else key
        self.names = [key, *self.names[: _NAMES_MAX - 1]]
        self.causes.add(change.cause)

    def is_of_kind(self, kind: str) -> bool:
        """Whether any of the changes matches one of ``KINDS``."""
        match kind:
            case "create":
                return self.created > 0
            case "change":
                return self.changed > 0
            case "delete":
                return self.has_client_delete
            case _:
                return kind in map(_OPERATIONS.get, self.causes)

    def encode(self, extra_fields: bytes = b"") -> bytes:
        """Return the JSON object. Each of ``extra_fields`` has a leading comma."""
        return (
            b'{"Index":%d%b,"By":[%b],"Keys":%d,"Created":%d,"Changed":%d,"Deleted":%d,'
            b'"Bytes":%d,"Prefix":%b,"Names":[%b]%b}'
        ) % (
            self.index,
            stamp_json(self.stamp),
            b",".join(map(cause_json, sorted(self.causes))),
            self.created + self.changed + self.deleted,
            self.created,
            self.changed,
            self.deleted,
            self.size,
            json_string(self.prefix),
            b",".join(map(json_string, self.names)),
            extra_fields,
        )


class WriteFilter(NamedTuple):
    """Selects writes. An empty field matches every write."""

    author: str
    """A person's name or the start of an accessor ID, case-folded."""
    kinds: frozenset[str]

    def rules_out(self, past: Past, key: bytes, index: int) -> bool:
        """Whether one of its changes shows that a write cannot match, so that it needs no summary."""
        if not self.kinds or not self.kinds <= _EXCLUSIVE_KINDS:
            return False
        change = past.change(key, index)
        return change is not None and _OPERATIONS.get(change.cause) not in self.kinds

    def matches(self, write: WriteSummary) -> bool:
        """Whether a write has this author and any of these kinds."""
        if self.kinds and not any(map(write.is_of_kind, self.kinds)):
            return False
        if not self.author:
            return True
        return write.stamp is not None and (
            write.stamp.author.casefold().startswith(self.author)
            or write.stamp.author_name.casefold() == self.author
        )
