"""How an empty node becomes part of a cluster: bootstrap or join (RC-50, RC-55, RC-56).

A node without a cluster goes round: it asks discovery for addresses and everybody there who they are.

- Somebody belongs to a cluster: ask it to let this node join.
- Nobody does, exactly ``bootstrap_expect`` names are found, all empty and all expecting the same number, and
  this node's name sorts first: bootstrap. Before anything is written as a cluster, each of the others makes
  a durable *pledge* to it and thereby to no other; only when all have pledged does the first node write
  the cluster's first log entry. So two nodes that saw different halves can never both finish.
- Otherwise: wait and ask again. Discovery adds addresses to ask; it never decides.

A pledge is given back only when its bootstrapper itself answers that it holds no such cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.errors import KvnodeError, MembershipRefused
from kvnode.ports import Done, Hello
from kvnode.raft.types import Entry, Member
from kvnode.replica.membership.addresses import AddressBook
from kvnode.replica.membership.bootstrap import (
    Answer,
    Pledge,
    cluster_id_of,
    first_entries,
    founders,
)
from kvnode.replica.membership.manual_joins import ASK_TIMEOUT_S, Invitations
from kvnode.replica.membership.peers import PeerFinder, join_request, own_pledge
from kvnode.replica.node import Node
from kvnode.wire_limits import ADDRESSES_MAX


class Formation:
    """Goes round until this node belongs to a cluster."""

    def __init__(
        self,
        node: Node,
        book: AddressBook,
        peers: PeerFinder,
        invitations: Invitations,
        *,
        discover: Callable[[Done[list[str]]], None],
        tried: Callable[[str, str], None],
        write_first: Callable[[list[Entry], Callable[[], None]], None],
    ) -> None:
        """Do nothing before ``start``.

        Args:
            node: This node.
            book: Knows what discovery answered last.
            peers: Is told when this node's pledge or cluster changes.
            invitations: Further addresses to ask.
            discover: Asks discovery.
            tried: Told what became of asking at an address: why nobody answered, or nothing.
            write_first: Writes the first entries of a new cluster, then calls back.
        """
        self._node = node
        self._book = book
        self._peers = peers
        self._invitations = invitations
        self._discover = discover
        self._tried = tried
        self._write_first = write_first
        self._busy = False
        self._adopting = False
        """The node's cluster is decided; its id is on its way to the disk."""
        self._joining = False
        """A cluster was asked to let this node in: it promises itself to no other meanwhile."""
        self._saves = 0
        """Writes of the identity under way; ``own_pledge`` still shows the record before them."""
        self._saved = 0
        """Writes of the identity ever begun."""
        self.reason = "looking for peers"
        """What it waits for: one sentence for an operator."""

    def may_start_over(self, removed_by: str) -> bool:
        """Whether this node is empty, and promised to nobody else than the cluster that has removed it.

        An incarnation that was let in, or was there when the cluster was founded, and was removed before it
        heard of either can never join: then it may as well be another one.
        """
        if not self._node.is_empty or self._saves or self._adopting:
            return False
        pledge = own_pledge(self._node)
        return pledge is None or pledge.cluster_id == removed_by

    def start(self) -> None:
        """Finish what a stopped node had begun, or begin to go round."""
        node = self._node
        if node.cluster_id:
            return
        pledge = own_pledge(node)
        if pledge is not None and node.raft.log.last_index > 0:
            # The first entry was written, the cluster id not yet: the cluster exists.
            self._adopt(pledge.cluster_id)
        else:
            self._ask_around()

    @property
    def _is_over(self) -> bool:
        return self._adopting or bool(self._node.cluster_id) or self._node.stopped

    def _wait(self, reason: str = "") -> None:
        """Go round again soon; say why, if there is news."""
        self.reason = reason or self.reason
        self._busy = False
        delay = self._node.settings.discovery_interval_s
        jitter = 0.5 + self._node.rng.random()
        self._node.scheduler.call_later(delay * jitter, self._ask_around)

    # -- a round --------------------------------------------------------------------------------------

    def _ask_around(self) -> None:
        if self._busy or self._is_over:
            return
        self._busy = True
        if self._node.settings.has_discovery:
            self._discover(self._discovered)
        elif self._invitations.addresses:
            self._discovered([], None)
        else:
            self._decide([], asked=0)

    def _discovered(self, addresses: list[str] | None, error: KvnodeError | None) -> None:
        if error is not None:
            self.reason = f"discovery found nobody: {error}"
        wanted = list(addresses or self._book.seeds)[:ADDRESSES_MAX]
        if addresses:
            self._book.seeds = list(wanted)
        pledge = own_pledge(self._node)
        promised = [member.address for member in pledge.members] if pledge is not None else []
        wanted = list(dict.fromkeys((*wanted, *self._invitations.addresses, *promised)))
        if not wanted:
            self._wait("" if error is not None else "discovery knows no address yet")
            return
        answers: list[Answer] = []
        saved_before = self._saved
        missing = len(wanted)

        def answered(
            address: str, value: tuple[Hello, Any] | None, error: KvnodeError | None
        ) -> None:
            nonlocal missing
            missing -= 1
            self._tried(address, "" if error is None else str(error))
            found = Answer.parse(*value) if value is not None else None
            if found is not None:
                answers.append(found)
            if missing == 0 and (self._saves or self._saved != saved_before):
                # The answers are older than what this node has promised since: ask again.
                self._wait()
            elif missing == 0:
                self._decide(answers, asked=len(wanted))

        for address in wanted:
            self._node.transport.request_address(
                address, "who", None, ASK_TIMEOUT_S, partial(answered, address)
            )

    def _decide(self, answers: list[Answer], asked: int) -> None:
        """Everybody answered or failed to: join, bootstrap, or wait."""
        if self._is_over:
            return
        own, settings = self._node.own_member(), self._node.settings
        pledge = own_pledge(self._node)
        for hello, _, _ in answers:
            theirs, who = hello.cluster_id, hello.node_id
            if theirs and who != own.node_id and (pledge is None or pledge.allows(theirs, who)):
                self._join(hello)
                return
        if pledge is not None:
            if pledge.is_void(own.node_id, answers):
                self._save("", "", self._wait)
            else:
                self._wait(f"promised to a cluster that {pledge.bootstrapper_name} is forming")
        elif not settings.bootstrap_expect:
            why = settings.founding_ruled_out or "not told to bootstrap one"
            self._wait(f"no cluster found among {asked} addresses; {why}")
        else:
            found = founders(own, settings.bootstrap_expect, answers)
            if isinstance(found, str):
                self._wait(found)
            else:
                self._bootstrap(found)

    # -- bootstrapping ------------------------------------------------------------------------------

    def _bootstrap(self, members: tuple[Member, ...]) -> None:
        """Collect everybody's pledge, beginning with the own one."""
        own = self._node.raft.id
        pledge = Pledge(cluster_id_of(own, members), own, members)
        self.reason = "collecting pledges"
        self._save("", pledge.encode(), lambda: self._ask_pledges(pledge))

    def _ask_pledges(self, pledge: Pledge) -> None:
        others = [m for m in pledge.members if m.node_id != pledge.bootstrapper]
        missing = len(others)
        refused: list[str] = []
        level = self._node.transport.hello.level

        def answered(name: str, value: Any, error: KvnodeError | None) -> None:
            nonlocal missing, level
            missing -= 1
            if error is not None or value is None or value[1] is not True:
                refused.append(name)
            else:
                level = min(level, value[0].level)
            if missing == 0 and not refused:
                self._found(pledge, level)
            elif missing == 0:
                self._wait(f"no pledge from {', '.join(sorted(refused))}")

        if not others:
            self._found(pledge, level)
        for member in others:
            self._node.transport.request_address(
                member.address,
                "pledge",
                pledge.encode(),
                ASK_TIMEOUT_S,
                partial(answered, member.name),
            )

    def _found(self, pledge: Pledge, level: int) -> None:
        """Everybody is bound, and understands ``level``: write the cluster's first entries, then its id."""
        assert own_pledge(self._node) == pledge, "a promised node promises itself to no other"
        if not self._node.stopped:
            entries = first_entries(pledge.members, level)
            self._write_first(entries, lambda: self._adopt(pledge.cluster_id))

    def serve_who(self, _sender: Hello, _payload: Any, done: Done[Any]) -> None:
        """Another node asks whether this one is empty, and to which cluster it has promised itself."""
        pledge = own_pledge(self._node)
        done([self._node.is_empty, pledge.cluster_id if pledge else ""], None)

    def serve_pledge(self, sender: Hello, payload: Any, done: Done[Any]) -> None:
        """Another node asks for this node's pledge. Answers True only once it is durable."""
        try:
            pledge = Pledge.decode(payload) if isinstance(payload, str) else None
        except ValueError:
            pledge = None
        expect = self._node.settings.bootstrap_expect
        mine = own_pledge(self._node)
        if (
            pledge is None
            or self._saves
            or self._joining
            or not self._node.is_empty
            or sender.node_id != pledge.bootstrapper
            or sender.expect != expect
            or len(pledge.members) != expect
            or self._node.raft.id not in {m.node_id for m in pledge.members}
            # The same bootstrapper may start over: it has not written the cluster it asked for before.
            or (mine is not None and mine.bootstrapper != pledge.bootstrapper)
        ):
            done(False, None)
            return
        self._save("", pledge.encode(), lambda: done(True, None))

    # -- joining --------------------------------------------------------------------------------------

    def _join(self, hello: Hello) -> None:
        """Ask a member of a running cluster to let this node in."""
        node = self._node
        self.reason = f"asking {hello.name} to join its cluster"
        self._joining = True

        def answered(value: tuple[Hello, Any] | None, error: KvnodeError | None) -> None:
            self._joining = False
            if self._is_over:
                return
            if value is not None and value[0].cluster_id == hello.cluster_id:
                self._adopt(hello.cluster_id)
            elif isinstance(error, MembershipRefused):
                self._wait(f"{hello.name} does not let this node in yet: {error}")
            else:
                self._wait()

        timeout = node.settings.leader_wait_s + ASK_TIMEOUT_S
        node.transport.request_address(hello.address, "join", join_request(node), timeout, answered)

    def on_hello(self, hello: Hello) -> None:
        """A peer introduced itself: if it is the cluster of our pledge, this node belongs to it.

        Unless this node is the one to found it: then nobody else can know it yet.
        """
        node = self._node
        pledge = own_pledge(node) if not node.cluster_id else None
        if (
            pledge is not None
            and pledge.bootstrapper != node.raft.id
            and hello.cluster_id == pledge.cluster_id
        ):
            self._adopt(pledge.cluster_id)

    def _adopt(self, cluster_id: str) -> None:
        """Belong to a cluster from now on."""
        if not self._adopting:
            self._adopting = True
            self._save(cluster_id, "", lambda: self._adopted(cluster_id))

    def _adopted(self, cluster_id: str) -> None:
        node = self._node
        node.transport.hello = node.transport.hello._replace(cluster_id=cluster_id)
        node.state, node.reason = "running", ""
        node.trace("cluster_joined", {"cluster": cluster_id, "term": node.raft.term})
        self._peers.refresh()
        node.wake()

    def _save(self, cluster_id: str, pledge: str, then: Callable[[], None]) -> None:
        self._saves += 1
        self._saved += 1

        def saved() -> None:
            self._saves -= 1
            self._peers.refresh()
            then()

        self._node.identity.save(cluster_id, pledge, self._node.if_durable(saved))
