"""Commands for sessions and locks.

The handlers never read a clock (RC-28). The leader rejects a lock during a lock-delay before proposing
it, and proposes the destruction of expired sessions. One case remains for the handlers: if a session is
destroyed after the leader checked a lock but before the lock is applied, the new lock-delay makes the
lock fail (``KvLock.as_of``).
"""

from contextlib import closing
from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.changes import LockEnded, SessionChange
from kvnode.server.core.store.commands.base import ANY_SESSION, INTERNAL, applies
from kvnode.server.core.store.commands.cluster_node import ensure_cluster_node
from kvnode.server.core.store.commands.kv_delete import drop_key
from kvnode.server.core.store.commands.kv_put import PutMode as PutMode
from kvnode.server.core.store.commands.kv_put import lock_key, put_key, unlock_key
from kvnode.server.core.store.commands.permissions import (
    Permission,
    write,
    write_key,
)
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    MEMBER_CHECK,
    bound_keys,
    check_key,
    checks_of,
    decode_check,
    fold,
    node_key,
)
from kvnode.server.core.store.encoding.records import (
    DELAY_ORDER,
    DELETE,
    HELD,
    KV,
    LOCK_DELAY_MAX_NS,
    RELEASE,
    SESSIONS,
    Cause,
    Session,
    decode_order_key,
    decode_session,
    encode_session,
    find,
    holder_of,
    key_range,
    order_stop,
    released,
)
from kvnode.server.core.store.encoding.validation import (
    Int63,
    SessionId,
    Signed,
    at_most,
    is_ascii,
    one_of,
)
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import RefusalReason, Refused, Result


class KvPut(NamedTuple):
    """Set, lock or release a key, optionally with a TTL or a condition, or without changing its value.

    Result: as for ``KvSet``, ``KvLock`` or ``KvUnlock``. It is also False if ``cas`` did not match.
    """

    key: bytes
    value: bytes
    flags: int = 0
    """An unsigned 64-bit integer."""
    cas: int | None = None
    """See ``KvSet.cas``. It applies in every mode."""
    session: Annotated[str, is_ascii] = ""
    """The session ID for ``LOCK`` and ``UNLOCK``."""
    mode: Annotated[int, one_of(*PutMode)] = PutMode.SET
    keep: bool = False
    """Preserve the value and flags of an existing key."""
    ttl_ns: Int63 = 0
    """The TTL, which starts with this entry, or 0 for none. The leader runs the timer."""
    as_of: int = 0
    """See ``KvLock.as_of``."""


applies(
    KvPut,
    30,
    write_key,
    locks=lambda put: {0: put.key} if put.mode == PutMode.LOCK else {},
    uses_sessions=lambda put: [(0, put.session, put.key)] if put.mode == PutMode.LOCK else [],
    adds_data=lambda put: put.mode != PutMode.UNLOCK,
    sets_keys=True,
    idempotent=True,
)(put_key)


class KvLock(NamedTuple):
    """Lock a key for a session and set it (Consul kv API, PUT ``?acquire``).

    Result: True on success, or None if the session does not exist. False if another session holds the
    key, or if a lock-delay began after ``as_of``.
    """

    key: bytes
    value: bytes
    session: str
    flags: int = 0
    """An unsigned 64-bit integer."""
    as_of: int = 0
    """The index up to which the leader checked lock-delays when it proposed the command. A lock-delay
    that began later makes the lock fail, regardless of the time (RC-62).
    """


applies(
    KvLock,
    5,
    write_key,
    locks=lambda lock: {0: lock.key},
    uses_sessions=lambda lock: [(0, lock.session, lock.key)],
    adds_data=True,
    sets_keys=True,
    idempotent=True,
)(lock_key)


class KvUnlock(NamedTuple):
    """Release a key and set it (Consul kv API, PUT ``?release``).

    Result: True, or False if this session does not hold the key.
    """

    key: bytes
    value: bytes
    session: str
    flags: int = 0


applies(KvUnlock, 6, write_key, sets_keys=True, idempotent=True)(unlock_key)


CHECKS_MAX: Final = 0xFFFF
"""Maximum number of node checks, and of service checks, that a session record can hold."""


@since(
    via_cluster=Feature.CLUSTER_NODE,
    via=Feature.SESSION_CREATORS,
    address=Feature.SESSION_CREATORS,
    accessor=Feature.SESSION_CREATORS,
)
class SessionCreate(NamedTuple):
    """Create a session.

    Result: True, or False if the ID is in use. ``Refused`` if the node or a check is missing, or a
    check is critical. The proposer generates the ID, so that all nodes agree (RC-28), and validates the
    TTL, behavior and checks.
    """

    session_id: SessionId
    name: str
    node: str
    """Name of the node that the session belongs to."""
    lock_delay_ns: Signed
    """How long its keys cannot be locked after the session is invalidated. Capped at 60 s."""
    behavior: Annotated[int, one_of(RELEASE, DELETE)]
    """The effect of invalidation on its keys: ``records.RELEASE`` or ``records.DELETE``."""
    ttl: str
    """The TTL as the client wrote it, or empty."""
    ttl_ns: Int63
    """The TTL, or 0 for none. The leader runs the timer (RC-61)."""
    node_checks: Annotated[tuple[str, ...], at_most(CHECKS_MAX)]
    service_checks: Annotated[tuple[tuple[str, str], ...], at_most(CHECKS_MAX)]
    """Pairs of check ID and namespace."""
    checked: bool = False
    """Require the node and checks to be in the catalog. False in entries that predate the catalog."""
    via_cluster: bool = False
    """Give the session to the cluster's node instead, unless it depends on a check that only ``node`` has."""
    via: str = ""
    """This field and the following ones name the creator; see ``Session``."""
    address: str = ""
    accessor: str = ""


def _to_create(command: SessionCreate, source: RowSource) -> list[Permission]:
    """Require write on the session's node. A rule for the cluster's node suffices if it will be the owner."""
    permissions = write("session", command.node.encode())
    if not command.via_cluster:
        return permissions
    for check_id in checks_of(Session(*command[:9], 0, 0)):
        if check_id != MEMBER_CHECK and source.get(check_key(CLUSTER_NODE, check_id)) is None:
            return permissions
    return [permissions[0]._replace(alternative=("session", CLUSTER_NODE.encode()))]


@applies(
    SessionCreate,
    7,
    _to_create,
    adds_data=True,
    idempotent=True,
)
def create_session(batch: Batch, index: int, command: SessionCreate) -> Result:
    """Create a session if its node and checks exist and no check is critical."""
    session = Session(*command[:9], index, index, command.via, command.address, command.accessor)
    if command.via_cluster:
        ensure_cluster_node(batch, index)
    if _belongs_to_cluster(batch, session, via_cluster=command.via_cluster):
        session = session._replace(node=CLUSTER_NODE)
    error = _catalog_error(batch, session) if command.checked else ""
    if error:
        return Result(Refused(RefusalReason.REGISTRY, key=error.encode()), index)
    if batch.get(SESSIONS + session.session_id.encode("ascii")) is not None:
        return Result(False, index)
    _put_session(batch, index, session)
    batch.sessions += 1
    return Result(True, index)


def _belongs_to_cluster(batch: Batch, session: Session, *, via_cluster: bool) -> bool:
    """Whether a new session is the cluster's by its address, or depends on a service that was handed over."""
    catalog = CatalogReader(batch)
    checks = [catalog.check(CLUSTER_NODE, check_id) for check_id in checks_of(session)]
    if not all(checks):
        return False
    services = [
        catalog.service(CLUSTER_NODE, each.service_id)
        for each in checks
        if each and each.service_id
    ]
    former_nodes = {fold(service.former_node) for service in services if service}
    return via_cluster or former_nodes == {fold(session.node)}


def move_session(batch: Batch, index: int, session: Session, node: str) -> None:
    """Bind a session to another node, which must have its checks. Its locks and its TTL are unaffected."""
    for row in bound_keys(session):
        batch.overlay[row] = None
    _put_session(batch, index, session._replace(node=node, modify_index=index))


def rebind_session(batch: Batch, index: int, session: Session, old_id: str, new_id: str) -> None:
    """Bind a session to the new ID of one of its checks."""

    def current(check_id: str) -> str:
        return new_id if fold(check_id) == fold(old_id) else check_id

    for row in bound_keys(session):
        batch.overlay[row] = None
    rebound = session._replace(
        node_checks=tuple(map(current, session.node_checks)),
        service_checks=tuple([(current(name), space) for name, space in session.service_checks]),
        modify_index=index,
    )
    _put_session(batch, index, rebound)


def _put_session(batch: Batch, index: int, session: Session) -> None:
    raw = SESSIONS + session.session_id.encode("ascii")
    for row in bound_keys(session):
        batch.overlay[row] = b""
    batch.put(raw, encode_session(raw, session), batch.get(raw))
    batch.session_index = index
    batch.changes.append(SessionChange(index, session.session_id, session))


def _catalog_error(batch: Batch, session: Session) -> str:
    if batch.get(node_key(session.node)) is None:
        return "Missing node registration"
    for check in checks_of(session):
        raw = check_key(session.node, check)
        record = batch.get(raw)
        if record is None:
            return f"Missing check '{check}' registration"
        if decode_check(raw, record).status == CRITICAL:
            return f"Check '{check}' is in critical state"
    return ""


REPORTED_LOCKS_MAX: Final = 100
"""Maximum number of ``LockEnded`` notifications for one session."""


@since(if_no_keys=Feature.SESSION_CREATORS)
class SessionDestroy(NamedTuple):
    """Destroy a session on request or because its TTL has elapsed. Result: True, even if it is missing.

    The same entry releases or deletes every key that the session holds, and starts the lock-delay.
    """

    session_id: SessionId
    if_no_keys: bool = False
    """Keep the session if it holds a key. The result is then False."""


def _holds_keys(source: RowSource, session_id: str) -> bool:
    with closing(source.scan(*key_range(HELD, session_id.encode()))) as rows:
        return next(rows, None) is not None


def dependencies_of(session: Session) -> list[bytes]:
    """Return the names under which ``Declaration.ends_sessions`` refers to a session, its node and checks."""
    checks = ("", *checks_of(session))
    return [
        ANY_SESSION,
        session.session_id.encode(),
        *[fold(session.node, each) for each in checks],
    ]


def _to_destroy(command: SessionDestroy, source: RowSource) -> list[Permission]:
    session = find(source.get, SESSIONS + command.session_id.encode(), decode_session)
    return [] if session is None else write("session", session.node.encode())


@applies(
    SessionDestroy,
    8,
    _to_destroy,
    # A session moves only to or from the cluster's node, to which its member's rules also apply.
    needs_fresh_rows=lambda end, source: not _to_destroy(end, source),
    uses_sessions=lambda end: [] if end.if_no_keys else [(0, end.session_id, None)],
    ends_sessions=lambda end, _: [end.session_id.encode()],
    extents=lambda end: (
        [] if end.if_no_keys else [(end, key_range(HELD, end.session_id.encode()), 1)]
    ),
    idempotent=True,
)
def destroy_session(
    batch: Batch, index: int, command: SessionDestroy, reason: str = ""
) -> Steps[Result]:
    """Destroy a session, release or delete its keys, and start their lock-delays.

    ``reason`` is that of ``LockEnded``.
    """
    if (result := (yield from batch.apply_precomputed(index, command))) is not None:
        return result
    holder = command.session_id.encode("ascii")
    session = batch.session(holder)
    if session is None:
        return Result(True, index)
    if command.if_no_keys and _holds_keys(batch, command.session_id):
        return Result(False, index)
    raw = SESSIONS + holder
    old = batch.get(raw)
    assert old is not None, "it was just read"
    batch.remove(raw, old)
    delay_ns = min(session.lock_delay_ns, LOCK_DELAY_MAX_NS)
    reported: list[bytes] = []
    locks = 0
    with closing(batch.scan_in_order(*key_range(HELD, holder))) as rows:
        for row, _ in rows:
            key = row[1 + len(holder) :]
            _release_or_delete(batch, index, key, session)
            if delay_ns > 0:
                batch.delay(key, index, delay_ns)
            locks += 1
            if locks <= REPORTED_LOCKS_MAX:
                reported.append(key)
            yield
    batch.changes.extend([LockEnded(index, key, session, locks, reason) for key in reported])
    for row in bound_keys(session):
        batch.overlay[row] = None
    batch.sessions -= 1
    batch.session_index = index
    batch.changes.append(SessionChange(index, command.session_id, None))
    return Result(True, index)


def _release_or_delete(batch: Batch, index: int, key: bytes, session: Session) -> None:
    raw, holder = KV + key, session.session_id.encode("ascii")
    old = batch.get(raw)
    if old is None or holder_of(old) != holder:
        raise CorruptLog(f"session {session.session_id} is listed as holding {key!r}, but does not")
    if session.behavior == DELETE:
        drop_key(batch, index, key, old, Cause.SESSION_END)
        return
    batch.overlay[HELD + holder + key] = None
    batch.put(raw, released(raw, old, index), old)
    batch.changed(index, key, old, Cause.SESSION_END)


class ReapLockDelays(NamedTuple):
    """Remove the lock-delays that began at an index up to ``upto``. Result: the number removed.

    The leader proposes this command once they have elapsed on its clock.
    """

    upto: int


@applies(ReapLockDelays, 9, INTERNAL)
def reap_delays(batch: Batch, index: int, command: ReapLockDelays) -> Steps[Result]:
    """Remove elapsed lock-delays without advancing any table index."""
    reaped = 0
    with closing(batch.scan(DELAY_ORDER, order_stop(command.upto, DELAY_ORDER))) as rows:
        for row, _ in rows:
            _, raw = decode_order_key(row)
            old = batch.get(raw)
            if old is None:
                raise CorruptLog(f"the age table refers to the missing lock-delay {raw!r}")
            batch.end_delay(raw, old)
            reaped += 1
            yield
    return Result(reaped, index)
