"""Who founds a cluster with whom, and what binds them until it is there (RC-55). Decisions only, no I/O."""

from __future__ import annotations

import hashlib
import json
import re
import uuid
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from kvnode.ports import Hello
from kvnode.raft.types import Entry, EntryKind, Index, Member, Membership, NodeId, Term
from kvnode.replica.codec import encode
from kvnode.store.commands.cluster import RaiseLevel

FIRST_TERM: Final = Term(1)


class Answer(NamedTuple):
    """What somebody said to "who are you?"."""

    hello: Hello
    empty: bool
    """Holds no log and no cluster."""
    pledged_to: str
    """Cluster id of its pledge, or empty."""

    @staticmethod
    def parse(hello: Hello, payload: Any) -> Answer | None:
        """Read an answer; None: it has another form."""
        match payload:
            case (bool(empty), str(pledged_to)):
                return Answer(hello, empty, pledged_to)
            case _:
                return None


class Pledge(NamedTuple):
    """A promise to a cluster that may come to be. It binds its giver to no other."""

    cluster_id: str
    bootstrapper: NodeId
    members: tuple[Member, ...]

    def encode(self) -> str:
        """As kept in the identity record and sent to peers."""
        return json.dumps([self.cluster_id, self.bootstrapper, [list(m) for m in self.members]])

    @staticmethod
    def decode(text: str) -> Pledge:
        """Inverse of ``encode``.

        Raises:
            ValueError: It is no pledge.
        """
        try:
            cluster_id, bootstrapper, members = json.loads(text)
            found = tuple(Member(NodeId(str(i)), str(n), str(a)) for i, n, a in members)
        except (TypeError, RecursionError) as error:
            raise ValueError(f"not a pledge: {error}") from error
        ids = {member.node_id for member in found}
        texts = isinstance(cluster_id, str) and isinstance(bootstrapper, str)
        if not texts or not cluster_id or bootstrapper not in ids or len(ids) != len(found):
            raise ValueError("not a pledge: it names no cluster, or nobody twice")
        return Pledge(cluster_id, NodeId(bootstrapper), found)

    @property
    def bootstrapper_name(self) -> str:
        """Of the node that is to write the cluster."""
        return next(m.name for m in self.members if m.node_id == self.bootstrapper)

    def allows(self, cluster_id: str, member: NodeId) -> bool:
        """Whether its giver may join this cluster, as a member of it told.

        The bootstrapper belongs to one cluster only: when it answers from another, the promised one never
        came to be.
        """
        return self.cluster_id == cluster_id or self.bootstrapper == member

    def is_void(self, own: NodeId, answers: Sequence[Answer]) -> bool:
        """Whether its cluster certainly never came to be, for a node with an empty log.

        Only the bootstrapper writes it. Its own pledge is void, since its log would not be empty; another's
        is void when the bootstrapper answers without it, or when its name answers as a new, empty
        incarnation.
        """
        return self.bootstrapper == own or any(
            answer.empty
            and answer.pledged_to != self.cluster_id
            and (
                answer.hello.node_id == self.bootstrapper
                or answer.hello.name == self.bootstrapper_name
            )
            for answer in answers
        )


def founders(own: Member, expect: int, answers: Sequence[Answer]) -> tuple[Member, ...] | str:
    """Whom ``own`` founds a cluster with, itself included; or why it has to wait."""
    found = {own.name: own}
    for hello, empty, _ in answers:
        if hello.node_id == own.node_id:
            continue
        if empty and not hello.expect:
            continue  # it only wants to join, later, and cannot pledge
        if not empty or hello.expect != expect:
            return f"{hello.name} holds data or expects {hello.expect} nodes, not {expect}"
        member = Member(hello.node_id, hello.name, hello.address)
        if found.setdefault(hello.name, member).node_id != hello.node_id:
            return f"two nodes are called {hello.name}"
    chosen = sorted(found.values(), key=lambda member: by_ordinal(member.name))[:expect]
    if len(chosen) < expect:
        return f"found {len(found)} of {expect} expected nodes"
    if chosen[0].node_id != own.node_id:
        return f"waiting for {chosen[0].name} to bootstrap"
    return tuple(sorted(chosen))


def by_ordinal(name: str) -> list[tuple[int, int, str]]:
    """Sort key in which ``kv-2`` comes before ``kv-10``."""
    parts = re.split(r"(\d+)", name)
    return [(1, int(part), "") if part.isdecimal() else (0, 0, part) for part in parts if part]


def cluster_id_of(bootstrapper: NodeId, members: tuple[Member, ...]) -> str:
    """Derive the id of the cluster that this incarnation founds with these (RC-55).

    Its every try has the same id, so that a request of an earlier try that arrives late binds nobody to
    something that will never be.
    """
    ids = json.dumps([bootstrapper, sorted(member.node_id for member in members)])
    return str(uuid.UUID(bytes=hashlib.sha256(ids.encode()).digest()[:16], version=4))


def first_entries(members: tuple[Member, ...], level: int) -> list[Entry]:
    """A new cluster's membership, and the feature level at which it begins, if that is above 0."""
    voters = frozenset(member.node_id for member in members)
    data = Membership(voters=voters, members=tuple(sorted(members))).encode()
    entries = [Entry(Index(1), FIRST_TERM, EntryKind.MEMBERSHIP, data)]
    if level:
        raised = encode(RaiseLevel(level))
        entries.append(Entry(Index(2), FIRST_TERM, EntryKind.COMMAND, raised))
    return entries
