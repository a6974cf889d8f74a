"""Decides which nodes bootstrap a cluster, and defines the pledges that bind them (RC-55). No I/O."""

import hashlib
import json
import re
import uuid
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from kvnode.server.core.raft.types import Entry, EntryKind, Index, Member, Membership, NodeId, Term
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.encoding.history import STAMP_TIME
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.codec import encode, stamp_of, stamp_prefix
from kvnode.server.replication.replica.methods import Audience, PeerMethod

FIRST_TERM: Final = Term(1)
LEVEL_INDEX: Final = Index(2)
"""The index of the entry with which a bootstrap sets the feature level."""
NEIGHBORS_MAX: Final = 1024
"""The most callers that a node remembers, and the most nodes that it finds through others."""


class Neighbors(NamedTuple):
    """An empty node's place in the graph of join addresses; see ``join_graph``."""

    is_server: bool
    may_pledge: bool
    """Whether the node gives a pledge although it has no ``bootstrap_expect``."""
    listed: tuple[str, ...]
    callers: tuple[str, ...]
    objection: str
    """Why the node may be connected to an existing cluster, as a predicate for a message, or empty."""

    @staticmethod
    def parse(payload: Any) -> Neighbors | None:
        """Parse the last field of a ``who`` response, or return None if it is malformed."""
        match payload:
            case (bool(is_server), bool(may_pledge), [*listed], [*callers], str(objection), *_):
                if all(isinstance(address, str) for address in (*listed, *callers)):
                    return Neighbors(is_server, may_pledge, (*listed,), (*callers,), objection)
                return None
            case _:
                return None


class WhoRequest(NamedTuple):
    """The payload of ``who``. A release below the level floor may send none."""

    is_caller: bool
    """Whether the sender lists the receiver, or has it as a member."""
    wants_neighbors: bool


WHO: Final = PeerMethod("who", Audience.NEWCOMERS, WhoRequest | None, object)


class WhoResponse(NamedTuple):
    """A node's response to the ``who`` request."""

    hello: Hello
    empty: bool
    """Whether the node has neither a log nor a cluster id."""
    pledged_to: str
    """The cluster id in the node's pledge, or empty."""
    neighbors: Neighbors | None = None
    """None unless they were requested, and the node is empty."""

    @staticmethod
    def parse(hello: Hello, payload: Any) -> WhoResponse | None:
        """Parse a response, or return None if it is malformed."""
        match payload:
            case (bool(empty), str(pledged_to)):
                return WhoResponse(hello, empty, pledged_to)
            case (bool(empty), str(pledged_to), neighbors):
                return WhoResponse(hello, empty, pledged_to, Neighbors.parse(neighbors))
            case _:
                return None


class Pledge(NamedTuple):
    """A node's durable promise to join one cluster that is being bootstrapped, and no other."""

    cluster_id: str
    bootstrapper: NodeId
    members: tuple[Member, ...]

    def encode(self) -> str:
        """Return the JSON that is stored in the identity record and sent to peers."""
        return json.dumps([self.cluster_id, self.bootstrapper, [list(m) for m in self.members]])

    @staticmethod
    def decode(text: str) -> Pledge:
        """Decode the output of ``encode``.

        Raises:
            ValueError: The text is not a valid pledge.
        """
        try:
            cluster_id, bootstrapper, members = json.loads(text)
            found = tuple(Member(NodeId(str(i)), str(n), str(a)) for i, n, a in members)
        except (TypeError, RecursionError) as error:
            raise ValueError(f"not a pledge: {error}") from error
        ids = {member.node_id for member in found}
        are_strings = isinstance(cluster_id, str) and isinstance(bootstrapper, str)
        if not are_strings or not cluster_id or bootstrapper not in ids or len(ids) != len(found):
            raise ValueError("not a pledge: invalid cluster id, bootstrapper or member list")
        return Pledge(cluster_id, NodeId(bootstrapper), found)

    @property
    def bootstrapper_name(self) -> str:
        """The name of the node that will write the cluster's first entry."""
        return next(m.name for m in self.members if m.node_id == self.bootstrapper)

    def allows(self, cluster_id: str, member: NodeId) -> bool:
        """Whether the pledged node may join ``cluster_id``, to which ``member`` reports that it
        belongs.

        A node belongs to only one cluster. If the bootstrapper reports a different one, the pledged
        cluster was never created.
        """
        return self.cluster_id == cluster_id or self.bootstrapper == member

    def is_void(self, own: NodeId, responses: Sequence[WhoResponse]) -> bool:
        """Whether the pledged cluster was certainly never created. Only valid on a node with an empty
        log.

        Only the bootstrapper creates the cluster. Its own pledge is void, because otherwise its log
        would not be empty. Another node's pledge is void if the bootstrapper, or a new node with its
        name, responds that it is empty and does not hold the pledge.
        """
        return self.bootstrapper == own or any(
            response.empty
            and response.pledged_to != self.cluster_id
            and (
                response.hello.node_id == self.bootstrapper
                or response.hello.name == self.bootstrapper_name
            )
            for response in responses
        )


def initial_members(
    own: Member, expect: int, responses: Sequence[WhoResponse]
) -> tuple[Member, ...] | str:
    """Return the initial members, including ``own``, if ``own`` should bootstrap; else the reason to
    wait. The responses are from this node's own addresses.
    """
    servers = _servers(own, expect, responses, lambda response: bool(response.hello.expect))
    if isinstance(servers, str):
        return servers
    first = _bootstrapper(own, expect, servers, responses)
    if first.node_id != own.node_id:
        return f"waiting for {first.name} to bootstrap"
    largest = max((each.hello.expect for each in responses), default=0)
    if largest <= expect:
        return tuple(sorted(servers[:expect]))
    # This node has ``--bootstrap``. The others must pledge, or they could form a cluster without it.
    if len(servers) < largest:
        return f"found {len(servers)} of {largest} expected nodes"
    return tuple(sorted(servers))


def connected_members(
    own: Member, expect: int, responses: Sequence[WhoResponse], objection: str
) -> tuple[Member, ...] | str:
    """Like ``initial_members``, for the responses and the objection that ``JoinGraph.explore`` reports.

    All servers must pledge, even more than ``expect``. Otherwise the rest could bootstrap as well.
    """
    responses = [each for each in responses if each.empty]  # the others cause an objection
    servers = _servers(own, expect, responses, _may_pledge)
    if isinstance(servers, str):
        excluded = {
            each.hello.name
            for each in responses
            if each.neighbors is not None and each.neighbors.is_server and not _may_pledge(each)
        }
        if not excluded:
            return servers
        return f"{servers}; not counted without --bootstrap-expect: {', '.join(sorted(excluded))}"
    first = _bootstrapper(own, expect, servers, responses)
    if first.node_id != own.node_id:
        return f"waiting for {first.name} to bootstrap"
    if objection:
        return f"found {len(servers)} servers, but a cluster may already exist: {objection}"
    return tuple(sorted(servers))


def may_collect(expect: int, other_expect: int) -> bool:
    """Whether a server may collect the pledge of another one, given the ``bootstrap_expect`` of both.

    As in Consul, a server with ``--bootstrap`` creates the cluster for servers that expect more nodes.
    """
    return other_expect > 0 and expect in (1, other_expect)


def _bootstrapper(
    own: Member, expect: int, servers: Sequence[Member], responses: Sequence[WhoResponse]
) -> Member:
    """Return the first of the servers that expect the same number as this one."""
    peers = {each.hello.node_id for each in responses if each.hello.expect == expect}
    return next(server for server in servers if server == own or server.node_id in peers)


def _may_pledge(response: WhoResponse) -> bool:
    neighbors = response.neighbors
    return bool(response.hello.expect) or (neighbors is not None and neighbors.may_pledge)


def _servers(
    own: Member,
    expect: int,
    responses: Sequence[WhoResponse],
    counts: Callable[[WhoResponse], bool],
) -> list[Member] | str:
    """Return at least ``expect`` servers in the order of their names, or the reason to wait."""
    found = {own.name: own}
    for response in responses:
        hello = response.hello
        if hello.node_id == own.node_id or (response.empty and not counts(response)):
            continue
        if response.empty and hello.expect == 1 < expect:
            return f"waiting for {hello.name} to bootstrap"
        if not response.empty or (hello.expect and not may_collect(expect, hello.expect)):
            return f"{hello.name} holds data or expects {hello.expect} nodes, not {expect}"
        member = Member(hello.node_id, hello.name, hello.address)
        if found.setdefault(hello.name, member).node_id != hello.node_id:
            return f"two nodes are named {hello.name}"
    if len(found) < expect:
        return f"found {len(found)} of {expect} expected nodes"
    return sorted(found.values(), key=lambda member: by_ordinal(member.name))


def by_ordinal(name: str) -> list[tuple[int, int, str]]:
    """Sort key in which ``kv-2`` comes before ``kv-10``."""
    parts = re.split(r"(\d+)", name)
    return [(1, int(part), "") if part.isdecimal() else (0, 0, part) for part in parts if part]


def cluster_id_of(bootstrapper: NodeId, members: tuple[Member, ...]) -> str:
    """Derive the cluster id from the bootstrapper and the initial members (RC-55).

    Every retry gets the same id, so a delayed request from an earlier attempt cannot bind a node to a
    cluster that will never exist.
    """
    ids = json.dumps([bootstrapper, sorted(member.node_id for member in members)])
    return str(uuid.UUID(bytes=hashlib.sha256(ids.encode()).digest()[:16], version=4))


def first_entries(members: tuple[Member, ...], level: int, now: float) -> list[Entry]:
    """Return a new cluster's first entries: the membership, and the feature level at Unix time ``now``."""
    voters = frozenset(member.node_id for member in members)
    data = Membership(voters=voters, members=tuple(sorted(members))).encode()
    raise_level = stamp_prefix(now) + encode(RaiseLevel(level))
    return [
        Entry(Index(1), FIRST_TERM, EntryKind.MEMBERSHIP, data),
        Entry(LEVEL_INDEX, FIRST_TERM, EntryKind.COMMAND, raise_level),
    ]


def bootstrap_time(entry: Entry) -> float | None:
    """Return the Unix time in the entry at ``LEVEL_INDEX``. The logs of releases up to 0.5.0 have none."""
    stamp = stamp_of(entry.data) if entry.kind is EntryKind.COMMAND else b""
    return STAMP_TIME.unpack(stamp)[0] / 1e6 if stamp else None
