"""The exceptions that kvnode's packages and its Python client raise.

    KvnodeError
    ├── BadRequest                  the request is invalid; nothing was proposed
    │   ├── KeyTooLong
    │   ├── ValueTooLarge
    │   ├── BadArchive              a snapshot archive is corrupt, unsupported or malicious
    │   ├── Compacted               an index is outside the retained history
    │   │   ├── ValuePurged         the value at that index was erased from the history
    │   │   ├── HistoryIncomplete   the history lacks some of the requested keys
    │   │   └── TimeUnknown         the requested time precedes the history
    │   ├── TransactionFailed       a condition of a transaction was not met
    │   ├── Conflict                keys were changed again, so an undo or a plan was not applied
    │   │   └── StalePlan           the target of a saved plan has changed
    │   ├── DoubtfulChange          a change is probably a mistake, and needs ``force``
    │   ├── BadPlan                 a plan cannot be saved, or its file is corrupt or for another cluster
    │   ├── PermissionDenied        the ACLs deny the request
    │   └── LevelTooLow             a member's version is too old for the feature
    ├── NotNow                      temporary; ``took_effect`` tells whether a retry is safe
    │   ├── NotLeader(leader_id)    not appended
    │   ├── NoLeader                not appended
    │   ├── Overloaded              not appended; a queue is full
    │   │   └── LimitExceeded       one client has exceeded its connection or rate limit
    │   ├── DiskNearlyFull          not appended; the remaining disk space is reserved (RC-70)
    │   ├── LeadershipLost          appended, then the leader changed; outcome unknown
    │   ├── Timeout                 the deadline passed
    │   └── PeerUnreachable         the connection to a peer failed
    │       ├── ForeignResponse     a proxy or another server responded instead of the cluster
    │       └── ConnectionRefused   nothing is listening at the address
    ├── LockLost                    the client no longer holds a lock or session
    ├── ClientClosed                the client was closed while a call or an iterator was using it
    ├── NodeFailed                  an embedded node could not start, or has stopped
    ├── SettingError                a flag, environment variable or config field is invalid
    ├── MembershipRefused           a safety check rejected the change; nothing was appended
    ├── ApiServerFailed             a Kubernetes API request failed; not the same as an empty result
    ├── ProtocolError
    │   ├── LocalProtocolError      a bug in this node
    │   └── RemoteProtocolError     a peer misbehaved; its connection is closed
    └── MustStop                    fatal; this node must stop
        ├── DiskFailed              a write or sync failed; never retried (RC-8)
        │   └── DiskFull            no space is left (RC-70)
        ├── CorruptLog              a file does not match its checksum (RC-71)
        │   ├── VolumeRolledBack    the volume was replaced by an older copy (RC-54)
        │   └── StateDiverged       the data differs from that of the other members (RC-74)
        ├── DirectoryInUse          another process owns the data directory (RC-52)
        ├── CopiedDirectory         the directory is a copy of a running node's (RC-52)
        ├── ForeignDirectory        the directory belongs to another cluster or format
        │   └── DirectoryTooNew     a newer version has written to it
        ├── Removed                 the cluster removed this incarnation (RC-47)
        ├── ClusterReplaced         a recovered cluster has replaced this node's cluster
        ├── RecoveryUnfinished      ``kvnode operator recover`` was interrupted
        └── InvariantBroken         an internal invariant was violated (RC-75)
            ├── CommitConflict      the leader's log contradicts a committed entry (RC-24)
            └── VersionTooOld       the log contains an entry for a newer version (RC-29)

A write has three possible outcomes: applied, definitely not applied, and *unknown* (RC-58). ``NotNow``
errors distinguish the last two in ``took_effect``. An unconditional retry is safe only if it is
``"no"``.

Branch on an error's class or its ``reason``, never on its message.
"""

from enum import StrEnum
from typing import Literal

TookEffect = Literal["no", "unknown"]


class Reason(StrEnum):
    """The specific cause of an error. Reasons may be added, but a reason never changes its meaning."""

    # A server sends these; ``net.error_codes.REASON_DESCRIPTIONS`` explains them.
    NO_LEADER = "no_leader"
    OUT_OF_SERVICE = "out_of_service"
    SHUTTING_DOWN = "shutting_down"
    AWAITING_DATA = "awaiting_data"
    ACLS_UNCONFIRMED = "acls_unconfirmed"
    LEADERSHIP_LOST = "leadership_lost"
    ACL_NOT_FOUND = "acl_not_found"
    ACLS_DISABLED = "acls_disabled"
    ALREADY_BOOTSTRAPPED = "already_bootstrapped"
    LAST_MANAGEMENT_TOKEN = "last_management_token"
    NOT_FROM_LOGIN = "not_from_login"
    CLIENT_CERTIFICATE_REQUIRED = "client_certificate_required"
    HOST_NOT_ALLOWED = "host_not_allowed"
    HTTPS_REQUIRED = "https_required"
    UNKNOWN_ROUTE = "unknown_route"
    METHOD_NOT_ALLOWED = "method_not_allowed"
    QUOTA_EXCEEDED = "quota_exceeded"
    VALUE_TOO_LARGE = "value_too_large"
    LIST_TOO_LARGE = "list_too_large"
    CAS_FAILED = "cas_failed"
    TARGET_EXISTS = "target_exists"
    SOURCE_LOCKED = "source_locked"
    SOURCE_EMPTY = "source_empty"
    SOURCE_IS_TARGET = "source_is_target"
    TIME_UNKNOWN = "time_unknown"
    INVALID_SESSION_TTL = "invalid_session_ttl"
    NO_OTHER_VOTER = "no_other_voter"
    MEMBER_NOT_SPECIFIED = "member_not_specified"
    MEMBER_SPECIFIED_TWICE = "member_specified_twice"
    MEMBER_AMBIGUOUS = "member_ambiguous"
    PROBE_FAILED = "probe_failed"

    # The client finds these itself.
    CERTIFICATE_UNTRUSTED = "certificate_untrusted"
    CERTIFICATE_NAME_MISMATCH = "certificate_name_mismatch"
    CERTIFICATE_EXPIRED = "certificate_expired"
    TLS_FAILED = "tls_failed"
    LOGIN_DENIED = "login_denied"


UNABLE_TO_SERVE = frozenset({Reason.OUT_OF_SERVICE, Reason.SHUTTING_DOWN, Reason.AWAITING_DATA})
"""The reasons of a ``NoLeader`` that is due to the node's own state. Their messages use ``cannot_serve``."""
LEADERLESS = UNABLE_TO_SERVE | {Reason.NO_LEADER, Reason.ACLS_UNCONFIRMED}
"""All reasons of ``NoLeader``."""


class KvnodeError(Exception):
    """Base class of all errors that kvnode raises deliberately.

    Attributes:
        reason: The specific cause, or None if there is no ``Reason`` for it.
    """

    reason: Reason | None = None

    def __init__(self, *args: object, reason: Reason | None = None) -> None:
        """``reason`` overrides the default of the class."""
        super().__init__(*args)
        if reason is not None:
            self.reason = reason

    def __reduce__(self) -> tuple[object, ...]:
        # The default passes the message to __init__, whose parameters differ between subclasses.
        return _unpickle, (type(self), self.args), vars(self)


def _unpickle(kind: type[KvnodeError], args: tuple[object, ...]) -> KvnodeError:
    return kind.__new__(kind, *args)


class BadRequest(KvnodeError):
    """The request is invalid. Nothing was proposed and nothing was stored."""


class KeyTooLong(BadRequest):
    """A key exceeds the configured length limit."""


class ValueTooLarge(BadRequest):
    """A value exceeds the configured size limit."""


class Compacted(BadRequest):
    """The requested index is outside the retained history: either too old or in the future.

    Attributes:
        index: The requested index.
        oldest: The lowest valid index.
        newest: The highest valid index.
    """

    def __init__(self, index: int, oldest: int, newest: int) -> None:
        """Build the message. Released clients parse it, so its wording must not change."""
        if index > newest:
            text = f"index {index} lies in the future: this cluster is at {newest}"
        else:
            text = f"index {index} is compacted: the history begins at {oldest}"
        super().__init__(text)
        self.index = index
        self.oldest = oldest
        self.newest = newest


class ValuePurged(Compacted):
    """The value that a key had at the requested index was erased from the history."""

    def __init__(self, index: int, oldest: int, newest: int, key: bytes = b"") -> None:
        """``key`` names the key if several were requested."""
        super().__init__(index, oldest, newest)
        suffix = f': "{key.decode(errors="replace")}"' if key else ""
        self.args = (
            f"the value at index {index} has expired or was purged from the history{suffix}",
        )


class HistoryIncomplete(Compacted):
    """The history has some keys as they were at an index, but not all that were requested.

    Attributes:
        names: Keys whose value is missing, or prefixes under which keys may be missing.
    """

    def __init__(
        self, index: int, oldest: int, newest: int, names: list[bytes], last: int = 0
    ) -> None:
        """``last`` is above ``index`` if the request named a time that lies somewhere between them."""
        super().__init__(index, oldest, newest)
        self.names = names
        shown = ", ".join(
            f'"{name.decode(errors="replace")}"' if name else "some keys" for name in names
        )
        message = f"{self.args[0]}; before that, it lacks {shown or 'that write'}"
        if last > index:
            message += f"; that time is only known to lie between the indexes {index} and {last}"
        self.args = (message,)


class TimeUnknown(Compacted):
    """The requested time precedes the history."""

    reason = Reason.TIME_UNKNOWN

    def __init__(self, oldest: int, newest: int) -> None:
        super().__init__(0, oldest, newest)
        self.args = ("the history begins after that time; GET /log/ shows how far back it reaches",)


class TransactionFailed(BadRequest):
    """A condition of a transaction was not met. Nothing was changed.

    Attributes:
        failures: The zero-based position and the reason of each failed operation.
        permission: The permissions that the token lacks, as in ``PermissionDenied``, or empty.
    """

    def __init__(
        self, failures: tuple[tuple[int, str], ...], *, reason: Reason | None = None
    ) -> None:
        message = "; ".join(f"operation {position}: {why}" for position, why in failures)
        super().__init__(message, reason=reason)
        self.failures = failures
        self.permission = ""


class Conflict(BadRequest):
    """Applying a plan would discard later changes of some keys.

    Attributes:
        keys: Those keys.
    """

    def __init__(self, keys: list[str]) -> None:
        more = f" and {len(keys) - 3} more" if len(keys) > 3 else ""
        super().__init__(f"changed again: {', '.join(keys[:3])}{more}")
        self.keys = keys


class StalePlan(Conflict):
    """The target of a saved plan has changed since the plan. Nothing was written.

    Attributes:
        in_place: Those of ``keys`` that already have the planned state.
    """

    def __init__(self, keys: list[str], in_place: list[str]) -> None:
        super().__init__(keys)
        self.in_place = in_place


class DoubtfulChange(BadRequest):
    """A change is probably a mistake. Nothing was written; ``force=True`` writes it anyway.

    Attributes:
        doubts: The reasons.
    """

    def __init__(self, doubts: list[str]) -> None:
        super().__init__(f"nothing was written: {'; also, '.join(doubts[:3])}")
        self.doubts = doubts


class BadPlan(BadRequest):
    """A plan cannot be saved, or its file is corrupt or for another cluster. Nothing was changed."""


class BadArchive(BadRequest):
    """A snapshot archive is unusable; the message gives the reason. Nothing was changed."""


class PermissionDenied(BadRequest):
    """The ACLs deny the request. Nothing was changed.

    Attributes:
        lacks: The missing permission, for the log. Empty if the request lacks a known token.
        permission: The kind of permission, such as ``key:write``, or empty. Unlike ``lacks``, it reaches the
            client, so it omits the resource's name, which may come from a record that the token cannot read.
    """

    def __init__(
        self,
        message: str = "Permission denied",
        *,
        lacks: str = "",
        permission: str = "",
        reason: Reason | None = None,
    ) -> None:
        """The default message is Consul's, and reveals no details."""
        super().__init__(message, reason=reason)
        self.lacks = lacks
        self.permission = permission


class LevelTooLow(BadRequest):
    """The cluster's feature level is too low for the request. The message names the outdated members."""


class NotNow(KvnodeError):
    """The request cannot be served at the moment.

    Attributes:
        took_effect: ``"no"`` if the request was definitely not appended to the log, ``"unknown"`` if it
            may have been.
    """

    took_effect: TookEffect = "no"

    def __init__(
        self,
        message: str = "",
        *,
        took_effect: TookEffect | None = None,
        reason: Reason | None = None,
    ) -> None:
        """``took_effect`` and ``reason`` override the defaults of the class."""
        super().__init__(message or self.__class__.__name__, reason=reason)
        if took_effect is not None:
            self.took_effect = took_effect


class NotLeader(NotNow):
    """This node is not the leader. ``leader_id`` is the leader, if this node knows one."""

    reason = Reason.NO_LEADER

    def __init__(self, leader_id: str | None = None) -> None:
        super().__init__("not the leader")
        self.leader_id = leader_id


NO_LEADER = "No cluster leader"
"""Consul's message. Clients retry if it occurs anywhere in a response, because Consul also wraps it."""


def cannot_serve(reason: str) -> str:
    """Return the message of ``NoLeader`` for a node whose own state keeps it from serving."""
    return f'{reason}; retry on another node, as after "{NO_LEADER}"'


AWAITING_DATA = cannot_serve("this node has discarded its data and awaits the leader's copy")
STOPPING = "this node is stopping"
"""The message of ``NoLeader`` on a node that no longer accepts requests."""


class NoLeader(NotNow):
    """No leader is known and none was elected before the deadline, or this node cannot serve."""

    reason = Reason.NO_LEADER


class Overloaded(NotNow):
    """A queue is full. The request was rejected before anything was appended (RC-67)."""


class LimitExceeded(Overloaded):
    """One client has exceeded its connection limit or its rate limit."""


class DiskNearlyFull(NotNow):
    """The volume is nearly full, so writes that add data are rejected (RC-70)."""


class LeadershipLost(NotNow):
    """The entry was appended, but the leader changed before it was known to be committed."""

    reason = Reason.LEADERSHIP_LOST
    took_effect: TookEffect = "unknown"


class Timeout(NotNow):
    """The deadline passed before the request completed."""

    took_effect: TookEffect = "unknown"


class PeerUnreachable(NotNow):
    """The connection to a peer could not be established, or was lost."""


class ConnectionRefused(PeerUnreachable):
    """The host is reachable, but nothing is listening on the port. Nothing was sent.

    Attributes:
        address: The address, as ``http://host:port``.
    """

    def __init__(self, message: str = "", *, address: str = "") -> None:
        super().__init__(message, took_effect="no")
        self.address = address


class ForeignResponse(PeerUnreachable):
    """The response did not come from the cluster, but for example from a proxy that has no backends.

    A wrong address looks the same, so the error is usually also a ``BadRequest`` or a
    ``RemoteProtocolError``. Catch ``NotNow`` before those.
    """


class LockLost(KvnodeError):
    """The client has lost a lock or session, so another may hold it. The message gives the reason."""


class ClientClosed(KvnodeError, RuntimeError):
    """The client was closed while it was in use. An interrupted write may have taken effect."""


class NodeFailed(KvnodeError):
    """An embedded node could not start, or is no longer running. The message gives the reason."""


class SettingError(KvnodeError):
    """A flag, environment variable or config field is invalid. The message starts with its name."""


class MembershipRefused(KvnodeError):
    """A safety check rejected a membership change (RC-43, RC-45). Nothing was appended."""


class ApiServerFailed(KvnodeError):
    """A request to the Kubernetes API server failed. The message ends with the suggested fix."""


class ProtocolError(KvnodeError):
    """One side of a connection violated the protocol."""


class LocalProtocolError(ProtocolError):
    """This node violated the protocol, which is a bug."""


class RemoteProtocolError(ProtocolError):
    """The peer violated the protocol. At most its connection is closed; this node keeps running."""


class MustStop(KvnodeError):
    """The node cannot continue safely. The process exits with a non-zero status."""


class DiskFailed(MustStop):
    """A write or a sync failed. It is never retried: the kernel may have dropped the data (RC-8)."""


class DiskFull(DiskFailed):
    """The device has no space left, or a quota is exhausted (RC-70)."""


class CorruptLog(MustStop):
    """Data on disk does not match its checksum (RC-71, RC-73)."""


class VolumeRolledBack(CorruptLog):
    """This node's volume is older than a state that its peers have seen (RC-54).

    The entries that the node acknowledged and the votes that it cast since then are missing.
    """


class StateDiverged(CorruptLog):
    """This node's data differs from that of a majority of the voters at the same index (RC-74, RC-77)."""


class DirectoryInUse(MustStop):
    """Another process holds, or has taken over, the data directory (RC-52)."""


class CopiedDirectory(MustStop):
    """Another process runs with this node's identity, so one of their volumes is a copy (RC-52)."""


class ForeignDirectory(MustStop):
    """The data directory was written by another cluster, node or format version."""


class DirectoryTooNew(ForeignDirectory):
    """The data directory requires a newer version of kvnode. Nothing was changed."""


class Removed(MustStop):
    """The cluster removed this incarnation. Its data is quarantined at the next start (RC-47, RC-51).

    Attributes:
        served: Whether the node has served as a member since it started. If not, it was started on an
            old volume, and the agent may immediately start over as a new incarnation.
    """

    def __init__(self, message: str, *, served: bool) -> None:
        super().__init__(message)
        self.served = served


class ClusterReplaced(MustStop):
    """A cluster that was recovered from another node has replaced this server's cluster."""


class RecoveryUnfinished(MustStop):
    """``kvnode operator recover`` was interrupted on this data directory."""


class InvariantBroken(MustStop):
    """An internal invariant was violated. Continuing could destroy data (RC-75)."""


class CommitConflict(InvariantBroken):
    """The leader's log contradicts an entry that this node has committed (RC-24)."""


class VersionTooOld(InvariantBroken):
    """A log entry has a type or format that requires a newer version (RC-29). Nothing was changed."""
