"""What the client returns: plain values, parsed and checked once.

Every ``parse_…`` raises ``RemoteProtocolError`` for an answer that is not what the API promises. The text
repeats no answer that may hold values: they may be secrets.
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Generic, TypeVar

from kvnode.errors import Compacted, RemoteProtocolError, TransactionFailed

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class KVPair:
    """A stored key (Consul kv API)."""

    key: str
    value: bytes
    """Empty for an empty value, which the JSON writes as null."""
    flags: int
    """Any number below 2^64 that the writer gave; 0 when it gave none."""
    create_index: int
    modify_index: int
    """Log index of the last write; give it as ``cas`` to write only if nobody else did meanwhile."""
    lock_index: int
    """How often the key was locked."""
    session: str | None
    """Who holds the lock; None when nobody does."""
    ttl: str = ""
    """How long it lives, such as ``1h30m0s``; empty: until it is deleted, or nobody asked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer(Generic[T]):
    """A read's result with what the server said about it."""

    value: T
    index: int
    """Give it as ``index`` of the next read to wait for a change."""
    known_leader: bool
    last_contact_ms: int
    """How long ago the answering node last heard a leader; 0 for linearizable reads."""
    node: str
    """Name of the node that answered; empty when it does not say."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Page(Generic[T]):
    """A part of a list."""

    items: tuple[T, ...]
    next_after: str | None
    """Give it as ``after`` for the next page; None: this was the last one."""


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
    """Never votes."""
    version: str = ""
    """Of kvnode, while ``build`` is the version of Consul that it stands in for; empty: not known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftPeer:
    """A member of the Raft group as ``/v1/operator/raft/configuration`` shows it."""

    node_id: str
    name: str
    address: str
    leader: bool
    voter: bool
    last_index: int
    """How far its log reaches; 0 when the server does not say."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """What one log entry did to one key."""

    event_id: str
    """Give it as ``since`` to go on behind this change; empty for an entry of the initial state."""
    index: int
    """Log index of the change."""
    key: str
    by: str
    """What did it, such as ``put`` or ``delete-tree``; ``initial`` for an entry of the initial state."""
    new: KVPair | None
    """None: there is no such key any more."""
    old: KVPair | None
    """None: there was no such key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """What a key was from one index on."""

    index: int
    by: str
    """What did it; empty when that is not known any more."""
    pair: KVPair | None
    """None: deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The newest revisions of a key."""

    revisions: tuple[Revision, ...]
    """The newest first."""
    complete: bool
    """Whether the server knows no older ones."""
    oldest_index: int
    """Where the window of changes that are kept begins."""


_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}


@contextmanager
def _expecting(wanted: str, answer: bytes | str, *, is_shown: bool = True) -> Iterator[None]:
    """Turn every error of reading an answer into a ``RemoteProtocolError``: it is not what was ``wanted``."""
    try:
        yield
    except (KeyError, TypeError, ValueError, AttributeError):
        found = repr(answer[:200]) if is_shown else f"{len(answer)} bytes of something else"
        raise RemoteProtocolError(f"not {wanted}, but {found}") from None


def parse_pairs(body: bytes) -> tuple[KVPair, ...]:
    """Parse the answer to a KV read."""
    with _expecting("pairs", body, is_shown=False):
        return tuple(_pair(item) for item in _array(body))


def parse_results(body: bytes) -> tuple[KVPair, ...]:
    """Parse the answer to a transaction."""
    with _expecting("results", body, is_shown=False):
        return tuple(_pair(item["KV"]) for item in json.loads(body)["Results"] or ())


def parse_failures(body: bytes) -> TransactionFailed:
    """Parse the answer to a transaction that changed nothing."""
    with _expecting("failures", body, is_shown=False):
        items = json.loads(body)["Errors"]
        return TransactionFailed(tuple((int(i["OpIndex"]), str(i["What"])) for i in items))


def parse_revisions(body: bytes) -> tuple[Revision, ...]:
    """Parse the answer to ``?history``."""
    with _expecting("revisions", body, is_shown=False):
        return tuple(
            Revision(index=int(item["Index"]), by=item["By"] or "", pair=_maybe(item["Entry"]))
            for item in _array(body)
        )


def parse_change(event_id: str, data: str) -> Change:
    """Parse the data of an event of a change feed."""
    with _expecting("a change", data, is_shown=False):
        item = json.loads(data)
        return Change(
            event_id=event_id,
            index=int(item["Index"]),
            key=str(item["Key"]),
            by=str(item["By"]),
            new=_maybe(item["New"]),
            old=_maybe(item["Old"]),
        )


def parse_entry(data: str) -> Change:
    """Parse an entry of the state that a change feed begins with."""
    with _expecting("an entry", data, is_shown=False):
        pair = _pair(json.loads(data))
    return Change(
        event_id="", index=pair.modify_index, key=pair.key, by="initial", new=pair, old=None
    )


def parse_compacted(data: str) -> Compacted:
    """Parse the last event of a feed whose position is not kept any more."""
    with _expecting("a last event", data):
        item = json.loads(data)
        return Compacted(int(item["Index"]), int(item["Oldest"]), int(item["Newest"]))


def parse_keys(body: bytes) -> tuple[str, ...]:
    """Parse the answer to ``?keys``."""
    with _expecting("a list of keys", body):
        return tuple(str(item) for item in _array(body))


def parse_truth(body: bytes) -> bool:
    """Parse the ``true`` or ``false`` of a write."""
    with _expecting("true or false", body):
        return {b"true": True, b"false": False}[body.strip()]


def parse_number(body: bytes) -> int:
    """Parse one whole number."""
    with _expecting("a number", body):
        return int(body)


def parse_text(body: bytes) -> str:
    """Parse one JSON string."""
    with _expecting("a text", body):
        text = json.loads(body)
        if isinstance(text, str):
            return text
        raise TypeError


def parse_session(body: bytes) -> str:
    """Parse the answer to the creation of a session; return its id."""
    with _expecting("a session", body):
        return str(json.loads(body)["ID"])


def parse_token(body: bytes) -> tuple[str, float]:
    """Parse the answer to a login; return the secret and for how many seconds it lives."""
    with _expecting("an access token", body, is_shown=False):
        token = json.loads(body)
        secret, ends = str(token["SecretID"]), token.get("ExpirationTime")
        if not ends:
            return secret, math.inf
        lives = datetime.fromisoformat(ends) - datetime.fromisoformat(token["CreateTime"])
        return secret, lives.total_seconds()


def parse_object(body: bytes) -> dict[str, Any]:
    """Parse one JSON object."""
    with _expecting("a JSON object", body):
        return dict(json.loads(body))


def parse_members(body: bytes) -> tuple[Member, ...]:
    """Parse ``/v1/agent/members``, sorted by name: the server gives them in no order."""
    with _expecting("a list of members", body):
        return tuple(sorted(map(_member, _array(body)), key=lambda member: member.name))


def parse_peers(body: bytes) -> tuple[RaftPeer, ...]:
    """Parse ``/v1/operator/raft/configuration``, sorted by name."""
    with _expecting("a configuration", body):
        return tuple(sorted(map(_peer, json.loads(body)["Servers"]), key=lambda peer: peer.name))


def _maybe(item: dict[str, Any] | None) -> KVPair | None:
    return None if item is None else _pair(item)


def _array(body: bytes) -> list[Any]:
    items = json.loads(body)
    if not isinstance(items, list):
        raise TypeError("not an array")
    return items


def _pair(item: dict[str, Any]) -> KVPair:
    value = item["Value"]
    return KVPair(
        key=str(item["Key"]),
        value=b"" if value is None else base64.b64decode(value, validate=True),
        flags=int(item["Flags"]),
        create_index=int(item["CreateIndex"]),
        modify_index=int(item["ModifyIndex"]),
        lock_index=int(item["LockIndex"]),
        session=item.get("Session") or None,
        ttl=str(item.get("TTL", "")),
    )


def _member(item: dict[str, Any]) -> Member:
    tags: dict[str, str] = item.get("Tags") or {}
    # Addr and Port are the gossip address in Consul; the port that servers talk to is a tag.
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
