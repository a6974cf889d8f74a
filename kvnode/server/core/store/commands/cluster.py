"""Commands and records for cluster-wide state: autopilot, feature level, backup time and user events.

Table ``p`` holds one record per group of parameters, and table ``v`` holds the most recent events by
index. Both are part of the digest.
"""

from collections.abc import Callable
from contextlib import closing
from struct import Struct
from struct import error as StructError
from typing import Annotated, Final, NamedTuple

from kvnode.errors import CorruptLog, VersionTooOld
from kvnode.server.core.feature_levels import LEVEL, release_of, since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.permissions import (
    write,
)
from kvnode.server.core.store.commands.use import BOOTSTRAP_INDEX, RecordUse, record_use
from kvnode.server.core.store.encoding.history import parse_stamp
from kvnode.server.core.store.encoding.records import (
    EVENTS,
    MARK_BYTES,
    PARAMETERS,
    NumbersRecord,
    join_parts,
    key_range,
    marked,
    split_parts,
)
from kvnode.server.core.store.encoding.retention import (
    EXPIRY_KEY,
    STATE_KEY,
    Expiry,
    encode_summary,
    first_state,
)
from kvnode.server.core.store.encoding.validation import SessionId, Signed, between
from kvnode.server.core.store.engine import ReadableEngine
from kvnode.server.core.store.results import Result

AUTOPILOT_KEY: Final = PARAMETERS + b"autopilot"
_AUTOPILOT_VERSION: Final = 1
_AUTOPILOT: Final = Struct("<BBBqqQQQQ")
"""Version, two flags, contact threshold and stabilization time in nanoseconds, trailing logs, quorum,
create index and modify index. Two strings follow.
"""
LEVEL_KEY: Final = PARAMETERS + b"level"
_LEVEL_VERSION: Final = 1
_LEVEL: Final = NumbersRecord("I", _LEVEL_VERSION, "the cluster's feature level")
BACKUP_KEY: Final = PARAMETERS + b"backup"
_BACKUP_VERSION: Final = 1
_BACKUP: Final = NumbersRecord("Q", _BACKUP_VERSION, "the time of the last backup")
_EVENT_VERSION: Final = 1
_INDEX: Final = Struct(">Q")


class AutopilotConfiguration(NamedTuple):
    """The stored autopilot configuration. See ``AutopilotSet`` for the fields."""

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


class UserEvent(NamedTuple):
    """A stored user event. See ``EventFire`` for the fields."""

    event_id: str
    name: str
    payload: bytes
    node_filter: str
    service_filter: str
    tag_filter: str
    fired_at: int
    """The index of the entry that fired the event."""


class AutopilotSet(NamedTuple):
    """Set the autopilot configuration.

    Result: True, or False if ``cas`` differs from the current ModifyIndex, which is initially 0.
    """

    cleanup_dead_servers: bool
    """Whether members that have been unreachable for a long time are removed."""
    last_contact_threshold_ns: Signed
    """A member is unhealthy if its last contact is older than this."""
    max_trailing_logs: int
    """A member is unhealthy if it lags by more entries than this."""
    min_quorum: int
    """The minimum number of voters that must remain when dead members are removed."""
    server_stabilization_ns: Signed
    """How long a learner must keep up before it is promoted to voter."""
    redundancy_zone_tag: str
    """Stored for compatibility with Consul but unused, like the next two fields."""
    disable_upgrade_migration: bool
    upgrade_version_tag: str
    cas: int | None = None
    """The required ModifyIndex, or None for an unconditional write."""


@applies(AutopilotSet, 20, lambda *_: write("operator"))
def set_autopilot(batch: Batch, index: int, command: AutopilotSet) -> Result:
    """Store the autopilot configuration."""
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


@since(Feature.UPGRADES)
class RaiseLevel(NamedTuple):
    """Raise the cluster's feature level (``kvnode.server.core.feature_levels``). It is never lowered.

    Result: the level in effect. The leader proposes this command only when all members support the
    level.
    """

    level: Annotated[int, between(0, 0xFFFF)]


@applies(RaiseLevel, 22, INTERNAL)
def raise_level(batch: Batch, index: int, command: RaiseLevel) -> Result:
    """Raise the cluster's feature level.

    Raises:
        VersionTooOld: This version does not support the level, so the node must stop (RC-29).
    """
    level = command.level
    if level > LEVEL:
        raise VersionTooOld(
            f"since entry {index} the cluster requires kvnode {release_of(level)}: "
            "upgrade this node"
        )
    known = read_level(batch.get)
    if level > known:
        batch.put(LEVEL_KEY, _LEVEL.encode(LEVEL_KEY, level), batch.get(LEVEL_KEY))
        if level >= Feature.USE_RECORD.level and index == BOOTSTRAP_INDEX:
            record_use(batch, index, RecordUse(""))
        if known < Feature.RETENTION.level <= level:
            batch.overlay[STATE_KEY] = first_state(batch.history_floor)
        if known < Feature.VALUE_EXPIRY.level <= level and batch.kv_index:
            stamp = parse_stamp(batch.stamp)
            expiry = Expiry(index, index, stamp.time_us if stamp else 0)
            batch.overlay[EXPIRY_KEY] = encode_summary(EXPIRY_KEY, expiry)
    return Result(max(level, known), index)


@since(Feature.BACKUP_TIME)
class RecordBackup(NamedTuple):
    """Record the time of a successful backup. Result: True.

    The last entry wins even if its time is earlier, so the next backup corrects the time of a wrong clock.
    """

    time_ms: int
    """Unix time in milliseconds, by the clock of the node that proposes."""


@applies(RecordBackup, 26, INTERNAL)
def record_backup(batch: Batch, index: int, command: RecordBackup) -> Result:
    """Store the time of the last backup."""
    batch.put(BACKUP_KEY, _BACKUP.encode(BACKUP_KEY, command.time_ms), batch.get(BACKUP_KEY))
    return Result(True, index)


EVENTS_KEPT: Final = 256
"""Number of most recent events that are retained. Changing it would make replicas diverge."""


class EventFire(NamedTuple):
    """Fire a user event. Result: True.

    The entry's index becomes the event's ``LTime``. The proposer checks the size limits.
    """

    event_id: SessionId
    """Generated by the proposer (RC-28)."""
    name: str
    payload: bytes
    node_filter: str = ""
    """The three filters are regular expressions, which are evaluated when events are listed."""
    service_filter: str = ""
    tag_filter: str = ""


@applies(EventFire, 21, lambda event, _: write("event", event.name.encode()), adds_data=True)
def fire_event(batch: Batch, index: int, command: EventFire) -> Result:
    """Store an event, and remove the oldest ones beyond ``EVENTS_KEPT``."""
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
    """Return the autopilot configuration, or None if it was never set."""
    record = engine.get(AUTOPILOT_KEY)
    return None if record is None else decode_autopilot(record)


def read_level(get: Callable[[bytes], bytes | None]) -> int:
    """Return the cluster's feature level, which is initially 0."""
    record = get(LEVEL_KEY)
    return 0 if record is None else _LEVEL.decode(LEVEL_KEY, record)[0]


def read_backup_time(get: Callable[[bytes], bytes | None]) -> int:
    """Return the Unix time of the last recorded backup in milliseconds, or 0 if there is none."""
    record = get(BACKUP_KEY)
    return 0 if record is None else _BACKUP.decode(BACKUP_KEY, record)[0]


def read_events(engine: ReadableEngine) -> tuple[UserEvent, ...]:
    """Return the retained events, oldest first."""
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
    """Decode the autopilot configuration.

    Raises:
        CorruptLog: The record is corrupt or has an unknown version.
    """
    try:
        version, cleanup, disable, contact, stable, trailing, quorum, created, modified = (
            _AUTOPILOT.unpack_from(record, MARK_BYTES)
        )
        if version != _AUTOPILOT_VERSION:
            raise CorruptLog(f"the autopilot record has an unknown format ({version})")
        texts = split_parts(record, MARK_BYTES + _AUTOPILOT.size, 2)
        zone, upgrade = [text.decode() for text in texts]
    except (StructError, UnicodeDecodeError) as error:
        raise CorruptLog("the autopilot record is corrupt") from error
    return AutopilotConfiguration(
        bool(cleanup), contact, trailing, quorum, stable, zone, bool(disable), upgrade,
        created, modified,
    )  # fmt: skip


def decode_event(raw: bytes, record: bytes) -> UserEvent:
    """Decode an event.

    Raises:
        CorruptLog: The record is corrupt or has an unknown version.
    """
    try:
        if record[MARK_BYTES] != _EVENT_VERSION:
            raise CorruptLog(f"the event {raw!r} has an unknown format ({record[MARK_BYTES]})")
        event_id, name, payload, *filters = split_parts(record, MARK_BYTES + 1, 6)
        node, service, tag = [part.decode() for part in filters]
        (index,) = _INDEX.unpack(raw[1:])
        return UserEvent(
            event_id.decode("ascii"), name.decode(), payload, node, service, tag, int(index)
        )
    except (StructError, IndexError, UnicodeDecodeError) as error:
        raise CorruptLog(f"the event {raw!r} is corrupt") from error
