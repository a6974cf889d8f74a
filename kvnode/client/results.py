"""The client's result types, and the parsers that build them from responses.

Every ``parse_…`` function raises ``RemoteProtocolError`` for a malformed response. The message never
quotes a response that can contain values, because they may be secrets.
"""

import json
import math
from binascii import a2b_base64
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from kvnode.errors import Compacted, RemoteProtocolError, TransactionFailed

LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768
"""The flags with which Consul's clients mark the keys of locks and semaphores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KVPair:
    """A stored key with its value and metadata."""

    key: str
    value: bytes
    """The value. An empty value, which is null in the API's JSON, is ``b""``."""
    flags: int
    """An unsigned 64-bit integer that the writer stored with the value; 0 by default."""
    create_index: int
    modify_index: int
    """The log index of the last write. Pass it as ``cas`` to write only if the key is unchanged."""
    lock_index: int
    """The number of times that the key was locked."""
    session: str | None
    """The ID of the session that holds the lock, or None."""
    ttl: str = ""
    """The key's TTL, such as ``1h30m0s``. Empty if it has none, or if the read did not request it."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8. Raises ``UnicodeDecodeError`` if it is binary."""
        return self.value.decode()

    def json(self) -> Any:
        """Return the value, parsed as JSON. Raises ``ValueError`` if it is not JSON."""
        return json.loads(self.value)


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer[T]:
    """The result of a read, with the metadata of the response."""

    value: T
    index: int
    """Pass it as ``index`` to the next read to wait for a change."""
    known_leader: bool
    last_contact_ms: int
    """The time since the serving node's last contact with the leader; 0 for linearizable reads."""
    node: str
    """The name of the node that served the read, or empty if the server does not report it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Page[T]:
    """One page of a listing."""

    items: tuple[T, ...]
    next_after: str | None
    """Pass it as ``after`` to get the next page. None on the last page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A node of the cluster as ``/v1/agent/members`` shows it."""

    name: str
    address: str
    """Peer address, ``host:port``."""
    status: str
    """``alive``, ``leaving``, ``left``, ``failed`` or ``none``."""
    node_id: str
    datacenter: str
    build: str
    read_replica: bool = False
    """Whether the member is a read replica, which never votes."""
    version: str = ""
    """The kvnode version, or empty if unknown. ``build`` is the Consul version that the node emulates."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftPeer:
    """A member of the Raft group as ``/v1/operator/raft/configuration`` shows it."""

    node_id: str
    name: str
    address: str
    leader: bool
    voter: bool
    last_index: int
    """The index of the peer's last log entry, or 0 if the server does not report it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A change to one key."""

    event_id: str
    """Pass it as ``since`` to resume after this change. Empty for a key of the initial state."""
    index: int
    """Log index of the change."""
    key: str
    by: str
    """The operation, such as ``put`` or ``delete-tree``, or ``initial`` for a key of the initial state."""
    new: KVPair | None
    """The pair after the change, or None if the key was deleted."""
    old: KVPair | None
    """The pair before the change, or None if the key did not exist. Its value is empty if it was purged."""
    time: datetime | None = None
    author: str = ""
    """See ``Revision``."""
    author_name: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """The state of a key from one index on."""

    index: int
    by: str
    """The operation that created the revision, or empty if that is no longer known."""
    pair: KVPair | None
    """The pair, or None if the key was deleted."""
    time: datetime | None = None
    """The leader's time of the change, or None if it is not known."""
    author: str = ""
    """The accessor ID of the token that made the change, or empty without ACLs."""
    author_name: str = ""
    """The name of the person who signed in to get that token, or empty. People can edit their names."""
    purged: bool = False
    """Whether the value was erased from ``pair``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The newest revisions of a key."""

    revisions: tuple[Revision, ...]
    """The revisions, newest first."""
    complete: bool
    """Whether the server retains no older revisions."""
    oldest_index: int
    """The index at which the retained history begins."""


class Purged(int):
    """The number of values that a purge has erased, and the keys that still have one of them."""

    moved: tuple[str, ...] = ()
    """The former and new names of moved keys, under which values were erased too."""
    still_current: tuple[str, ...] = ()
    """The keys whose current value is or contains an erased value."""
    still_in_history: tuple[str, ...] = ()
    """The keys whose history still has one, such as copies and keys that the token may not write."""
    still_hidden: bool = False
    """Whether a move has left one under a name that the token may not read."""
    is_truncated: bool = False
    """Whether a list has only its first 100 keys."""
    is_filtered: bool = False
    """Whether the token's rules can hide further copies."""

    @property
    def is_complete(self) -> bool:
        """Whether no key is known to have an erased value any more."""
        return not (self.still_current or self.still_in_history or self.still_hidden)


_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}


@contextmanager
def expecting(wanted: str, content: bytes | str, *, is_shown: bool = True) -> Iterator[None]:
    """Turn any parse error into a ``RemoteProtocolError`` that names the ``wanted`` content."""
    try:
        yield
    except KeyError, TypeError, ValueError, AttributeError:
        found = repr(content[:200]) if is_shown else f"{len(content)} bytes of other data"
        raise RemoteProtocolError(f"expected {wanted}, got {found}") from None


def parse_pairs(body: bytes) -> tuple[KVPair, ...]:
    """Parse the response to a KV read."""
    with expecting("pairs", body, is_shown=False):
        return tuple(parse_pair(item) for item in _array(body))


def parse_settings(body: bytes, prefix: str) -> tuple[dict[str, str], dict[str, int]]:
    """Parse the response to a KV read into values and nonzero flags, by names without the prefix.

    Folder markers have no value. Building pairs first would take twice as long.
    """
    values, flags = {}, {}
    with expecting("pairs", body, is_shown=False):
        for item in _array(body):
            key, value = item["Key"], item["Value"]
            name = key.removeprefix(prefix)
            if value or not key.endswith("/"):
                values[name] = a2b_base64(value or "", strict_mode=True).decode(
                    errors="surrogateescape"
                )
            if item["Flags"]:
                flags[name] = int(item["Flags"])
    return values, flags


def parse_results(body: bytes) -> tuple[KVPair, ...]:
    """Parse the response to a committed transaction."""
    with expecting("results", body, is_shown=False):
        return tuple(parse_pair(item["KV"]) for item in json.loads(body)["Results"] or ())


def parse_failures(body: bytes) -> TransactionFailed:
    """Parse the response to a transaction that was rolled back."""
    with expecting("failures", body, is_shown=False):
        items = json.loads(body)["Errors"]
        return TransactionFailed(tuple((int(i["OpIndex"]), str(i["What"])) for i in items))


def parse_revisions(body: bytes) -> tuple[Revision, ...]:
    """Parse the response to ``?history``."""
    with expecting("revisions", body, is_shown=False):
        return tuple(
            Revision(
                index=int(item["Index"]),
                by=item["By"] or "",
                pair=_optional_pair(item["Entry"]),
                time=parse_time(item),
                author=str(item.get("Author", "")),
                author_name=str(item.get("AuthorName", "")),
                purged=bool(item.get("Purged")),
            )
            for item in _array(body)
        )


def parse_time(item: Any) -> datetime | None:
    """Return the ``Time`` of a decoded change, if it has one. Call it within ``expecting``."""
    return datetime.fromisoformat(item["Time"]) if "Time" in item else None


def parse_purged(body: bytes) -> Purged:
    """Parse the response to a purge of the history."""
    with expecting("a number of purged values", body):
        fields = json.loads(body)
        purged = Purged(fields["Purged"])
        purged.moved = tuple(fields.get("Moved", ()))
        purged.still_current = tuple(fields.get("StillCurrent", ()))
        purged.still_in_history = tuple(fields.get("StillInHistory", ()))
        purged.still_hidden = bool(fields.get("StillHidden"))
        purged.is_truncated = bool(fields.get("IsTruncated"))
        purged.is_filtered = bool(fields.get("IsFiltered"))
        return purged


def parse_change(event_id: str, data: str) -> Change:
    """Parse the data of an event of a change feed."""
    with expecting("a change", data, is_shown=False):
        item = json.loads(data)
        return Change(
            event_id=event_id,
            index=int(item["Index"]),
            key=str(item["Key"]),
            by=str(item["By"]),
            new=_optional_pair(item["New"]),
            old=_optional_pair(item["Old"]),
            time=parse_time(item),
            author=str(item.get("Author", "")),
            author_name=str(item.get("AuthorName", "")),
        )


def parse_entry(data: str) -> Change:
    """Parse an entry of the state that a change feed begins with."""
    with expecting("an entry", data, is_shown=False):
        pair = parse_pair(json.loads(data))
    return Change(
        event_id="", index=pair.modify_index, key=pair.key, by="initial", new=pair, old=None
    )


def parse_compacted(data: str) -> Compacted:
    """Parse the final event of a feed whose position has been compacted."""
    with expecting("a last event", data):
        item = json.loads(data)
        return Compacted(int(item["Index"]), int(item["Oldest"]), int(item["Newest"]))


def parse_keys(body: bytes) -> tuple[str, ...]:
    """Parse the response to ``?keys``."""
    with expecting("a list of keys", body):
        return tuple(str(item) for item in _array(body))


def parse_boolean(body: bytes) -> bool:
    """Parse the ``true`` or ``false`` of a write."""
    with expecting("true or false", body):
        return {b"true": True, b"false": False}[body.strip()]


def parse_number(body: bytes) -> int:
    """Parse an integer."""
    with expecting("a number", body):
        return int(body)


def parse_text(body: bytes) -> str:
    """Parse one JSON string."""
    with expecting("a string", body):
        text = json.loads(body)
        if isinstance(text, str):
            return text
        raise TypeError


def parse_session(body: bytes) -> str:
    """Parse the response to creating a session, and return its ID."""
    with expecting("a session", body):
        return str(json.loads(body)["ID"])


def parse_token(body: bytes) -> tuple[str, float]:
    """Parse the response to a login, and return the token's secret and its lifetime in seconds."""
    with expecting("an ACL token", body, is_shown=False):
        token = json.loads(body)
        secret, expires = str(token["SecretID"]), token.get("ExpirationTime")
        if not expires:
            return secret, math.inf
        lifetime = datetime.fromisoformat(expires) - datetime.fromisoformat(token["CreateTime"])
        return secret, lifetime.total_seconds()


def parse_object(body: bytes) -> dict[str, Any]:
    """Parse one JSON object."""
    with expecting("a JSON object", body):
        return dict(json.loads(body))


def parse_members(body: bytes) -> tuple[Member, ...]:
    """Parse ``/v1/agent/members``, and sort the members by name."""
    with expecting("a list of members", body):
        return tuple(sorted(map(_member, _array(body)), key=lambda member: member.name))


def parse_peers(body: bytes) -> tuple[RaftPeer, ...]:
    """Parse ``/v1/operator/raft/configuration``, sorted by name."""
    with expecting("a configuration", body):
        return tuple(sorted(map(_peer, json.loads(body)["Servers"]), key=lambda peer: peer.name))


def _optional_pair(item: dict[str, Any] | None) -> KVPair | None:
    return None if item is None else parse_pair(item)


def _array(body: bytes) -> list[Any]:
    items = json.loads(body)
    if not isinstance(items, list):
        raise TypeError("not an array")
    return items


def parse_pair(item: dict[str, Any]) -> KVPair:
    """Convert one decoded entry. Call it within ``expecting``."""
    value = item["Value"]
    return KVPair(
        key=str(item["Key"]),
        value=b"" if value is None else a2b_base64(value, strict_mode=True),
        flags=int(item["Flags"]),
        create_index=int(item["CreateIndex"]),
        modify_index=int(item["ModifyIndex"]),
        lock_index=int(item["LockIndex"]),
        session=item.get("Session") or None,
        ttl=str(item.get("TTL", "")),
    )


def _member(item: dict[str, Any]) -> Member:
    tags: dict[str, str] = item.get("Tags") or {}
    # In Consul, Addr and Port are the gossip address, and the server port is a tag.
    return Member(
        name=str(item["Name"]),
        address=f"{item['Addr']}:{tags.get('port', item['Port'])}",
        status=_STATUS.get(int(item["Status"]), "none"),
        node_id=str(tags.get("id", "")),
        datacenter=str(tags.get("dc", "")),
        build=str(tags.get("build", "")).partition(":")[0],
        read_replica=tags.get("read_replica") == "true",
        version=str(tags.get("kvnode_version", "")),
    )


def _peer(item: dict[str, Any]) -> RaftPeer:
    return RaftPeer(
        node_id=str(item["ID"]),
        name=str(item["Node"]),
        address=str(item["Address"]),
        leader=bool(item["Leader"]),
        voter=bool(item["Voter"]),
        last_index=int(item.get("LastIndex", 0)),
    )


@dataclass(frozen=True, slots=True)
class Skipped:
    """Records of one kind that a restore left out for one reason."""

    kind: str
    reason: str
    count: int
    names: tuple[str, ...]
    """The names or IDs of up to 1,000 of them."""

    def __str__(self) -> str:
        more = self.count - len(self.names)
        listed = ", ".join(self.names) + (f" and {more} more" if self.names and more else "")
        return f"skipped {self.kind} ({self.count}): {self.reason}" + (listed and f": {listed}")


@dataclass(frozen=True, slots=True)
class RestoreReport:
    """The server's report of a restore that took effect."""

    index: int
    atomic: bool | None
    """Whether all records took effect at ``index``. None if the server does not report it."""
    acls: str
    """What happened to the archive's ACLs: ``restored``, ``replaced``, ``kept`` (the cluster kept its own),
    ``none``, ``left out`` or ``unknown``."""
    skipped: tuple[Skipped, ...]
    warnings: tuple[str, ...]
