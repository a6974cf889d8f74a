"""What commands about the cluster itself do to the data, and how it is stored.

Two small tables: ``p`` holds one record per group of parameters, ``v`` the newest events by index. Both count
for the digest, so that every node is known to hold the same.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog, VersionTooOld
from kvnode.feature_levels import LEVEL, release_of, since
from kvnode.store.batch import Batch
from kvnode.store.commands.base import applies
from kvnode.store.encoding.records import (
    EVENTS,
    MARK_BYTES,
    PARAMETERS,
    NumbersRecord,
    join_parts,
    key_range,
    marked,
    split_parts,
)
from kvnode.store.encoding.validation import SessionId, Signed, between
from kvnode.store.engine import ReadableEngine
from kvnode.store.results import Result

AUTOPILOT_KEY: Final = PARAMETERS + b"autopilot"
_AUTOPILOT_VERSION: Final = 1
_AUTOPILOT: Final = Struct("<BBBqqQQQQ")
"""Version, two switches, contact and stabilization in nanoseconds, trailing logs, quorum, create and modify
index; then two texts."""
LEVEL_KEY: Final = PARAMETERS + b"level"
_LEVEL_VERSION: Final = 1
_LEVEL: Final = NumbersRecord("I", _LEVEL_VERSION, "the cluster's feature level")
BACKUP_KEY: Final = PARAMETERS + b"backup"
_BACKUP_VERSION: Final = 1
_BACKUP: Final = NumbersRecord("Q", _BACKUP_VERSION, "the time of the last backup")
LEVELS: Final = {"LEVEL_KEY": 1, "_LEVEL_VERSION": 1, "BACKUP_KEY": 2, "_BACKUP_VERSION": 2}
"""See ``kvnode.feature_levels``."""
_EVENT_VERSION: Final = 1
_INDEX: Final = Struct(">Q")


class AutopilotConfiguration(NamedTuple):
    """The stored parameters; the members mean what ``AutopilotSet``'s do."""

    cleanup_dead_servers: bool
    last_contact_threshold_ns: int
    max_trailing_logs: int
    min_quorum: int
    server_stabilization_ns: int
    redundancy_zone_tag: str
    disable_upgrade_migration: bool
    upgrade_version_tag: str
    create_index: int
    modify_index: int


class Event(NamedTuple):
    """One event; the members mean what ``EventFire``'s do."""

    event_id: str
    name: str
    payload: bytes
    node_filter: str
    service_filter: str
    tag_filter: str
    fired_at: int
    """Index of its entry."""


class AutopilotSet(NamedTuple):
    """Set how the leader looks after the members. Result: True; False when ``cas`` is not the
    ModifyIndex of what is set now, which is 0 before anything was.
    """

    cleanup_dead_servers: bool
    """Whether members that have been silent for long are removed."""
    last_contact_threshold_ns: Signed
    """A member is unhealthy when it was last heard longer ago."""
    max_trailing_logs: int
    """A member is unhealthy when it is further behind, in entries."""
    min_quorum: int
    """As many voters must remain when dead ones are removed."""
    server_stabilization_ns: Signed
    """For how long a learner must keep up before it becomes a voter."""
    redundancy_zone_tag: str
    """Kept, and without a meaning here; so are the next two."""
    disable_upgrade_migration: bool
    upgrade_version_tag: str
    cas: int | None = None
    """None: unconditional."""


@applies(AutopilotSet, 20)
def set_autopilot(batch: Batch, index: int, command: AutopilotSet) -> Result:
    """Set the parameters."""
    cas = command.cas
    old = batch.get(AUTOPILOT_KEY)
    known = None if old is None else decode_autopilot(old)
    if cas is not None and cas != (0 if known is None else known.modify_index):
        return Result(False, index)
    created = index if known is None else known.create_index
    batch.put(
        AUTOPILOT_KEY, _encode_autopilot(AutopilotConfiguration(*command[:8], created, index)), old
    )
    return Result(True, index, index)


@since(1)
class RaiseLevel(NamedTuple):
    """From this entry on the cluster uses what is new up to a feature level (``kvnode.feature_levels``).
    Result: the level that is in force; it is never lowered.

    Proposed by the leader, and only when all members understand the level.
    """

    level: Annotated[int, between(0, 0xFFFF)]


@applies(RaiseLevel, 22)
def raise_level(batch: Batch, index: int, command: RaiseLevel) -> Result:
    """Raise the cluster's feature level.

    Raises:
        VersionTooOld: This version does not understand it: the node must stop (RC-29).
    """
    level = command.level
    if level > LEVEL:
        raise VersionTooOld(
            f"from entry {index} on the cluster uses what only kvnode {release_of(level)} understands: "
            "upgrade this node"
        )
    known = read_level(batch.get)
    if level > known:
        batch.put(LEVEL_KEY, _LEVEL.encode(LEVEL_KEY, level), batch.get(LEVEL_KEY))
    return Result(max(level, known), index)


@since(2)
class RecordBackup(NamedTuple):
    """Record the time of a successful backup. Result: True.

    The last entry wins even if its time is earlier, so the next backup corrects the time of a wrong clock.
    """

    time_ms: int
    """Unix time in milliseconds, by the clock of the node that proposes."""


@applies(RecordBackup, 26)
def record_backup(batch: Batch, index: int, command: RecordBackup) -> Result:
    """Store the time of the last backup."""
    batch.put(BACKUP_KEY, _BACKUP.encode(BACKUP_KEY, command.time_ms), batch.get(BACKUP_KEY))
    return Result(True, index)


EVENTS_KEPT: Final = 256
"""The newest events; an older one is forgotten when another comes. Never to be changed:
it decides what an entry does."""


class EventFire(NamedTuple):
    """Tell everybody who watches. Result: True.

    The entry's index is the event's ``LTime``. Limits on its parts are judged before the log.
    """

    event_id: SessionId
    """Made by whoever proposes (RC-28)."""
    name: str
    payload: bytes
    node_filter: str = ""
    """Regular expressions; evaluated by whoever lists the events, never here."""
    service_filter: str = ""
    tag_filter: str = ""


@applies(EventFire, 21, adds_data=True)
def fire_event(batch: Batch, index: int, command: EventFire) -> Result:
    """Keep an event, and forget the oldest ones."""
    raw = EVENTS + _INDEX.pack(index)
    with closing(batch.scan(*key_range(EVENTS, b""))) as rows:
        kept = sorted(rows)
    for oldest, record in kept[: max(0, len(kept) + 1 - EVENTS_KEPT)]:
        batch.remove(oldest, record)
    event_id, name, payload, *filters = command
    parts = (event_id.encode(), name.encode(), payload, *(text.encode() for text in filters))
    batch.put(raw, marked(raw, bytes((_EVENT_VERSION,)) + join_parts(parts)), None)
    batch.event_fired = index
    return Result(True, index)


def read_autopilot(engine: ReadableEngine) -> AutopilotConfiguration | None:
    """Return the parameters; None when nobody ever set them."""
    record = engine.get(AUTOPILOT_KEY)
    return None if record is None else decode_autopilot(record)


def read_level(get: Callable[[bytes], bytes | None]) -> int:
    """Return the cluster's feature level; 0 before it was ever raised."""
    record = get(LEVEL_KEY)
    return 0 if record is None else _LEVEL.decode(LEVEL_KEY, record)[0]


def read_backup_time(get: Callable[[bytes], bytes | None]) -> int:
    """Return the Unix time of the last recorded backup in milliseconds, or 0 if there is none."""
    record = get(BACKUP_KEY)
    return 0 if record is None else _BACKUP.decode(BACKUP_KEY, record)[0]


def read_events(engine: ReadableEngine) -> tuple[Event, ...]:
    """Return the events that are kept, oldest first."""
    with closing(engine.scan(*key_range(EVENTS, b""))) as rows:
        return tuple([decode_event(raw, record) for raw, record in rows])


def _encode_autopilot(values: AutopilotConfiguration) -> bytes:
    body = _AUTOPILOT.pack(
        _AUTOPILOT_VERSION,
        values.cleanup_dead_servers,
        values.disable_upgrade_migration,
        values.last_contact_threshold_ns,
        values.server_stabilization_ns,
        values.max_trailing_logs,
        values.min_quorum,
        values.create_index,
        values.modify_index,
    )
    texts = (values.redundancy_zone_tag, values.upgrade_version_tag)
    return marked(AUTOPILOT_KEY, body + join_parts(text.encode() for text in texts))


def decode_autopilot(record: bytes) -> AutopilotConfiguration:
    """Read the record of the parameters.

    Raises:
        CorruptLog: It is none of a known version.
    """
    try:
        version, cleanup, disable, contact, stable, trailing, quorum, created, modified = (
            _AUTOPILOT.unpack_from(record, MARK_BYTES)
        )
        if version != _AUTOPILOT_VERSION:
            raise CorruptLog(f"the record of the autopilot has an unknown form ({version})")
        texts = split_parts(record, MARK_BYTES + _AUTOPILOT.size, 2)
        zone, upgrade = [text.decode() for text in texts]
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog("the record of the autopilot is not readable") from error
    return AutopilotConfiguration(
        bool(cleanup), contact, trailing, quorum, stable, zone, bool(disable), upgrade,
        created, modified,
    )  # fmt: skip


def decode_event(raw: bytes, record: bytes) -> Event:
    """Read the record of an event.

    Raises:
        CorruptLog: It is none of a known version.
    """
    try:
        if record[MARK_BYTES] != _EVENT_VERSION:
            raise CorruptLog(f"the event {raw!r} has an unknown form ({record[MARK_BYTES]})")
        event_id, name, payload, *filters = split_parts(record, MARK_BYTES + 1, 6)
        node, service, tag = [part.decode() for part in filters]
        (index,) = _INDEX.unpack(raw[1:])
        return Event(
            event_id.decode("ascii"), name.decode(), payload, node, service, tag, int(index)
        )
    except (StructError, IndexError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the event {raw!r} is not readable") from error
