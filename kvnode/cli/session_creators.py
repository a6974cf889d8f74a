"""Selects and destroys sessions by their creator.

The command does the matching, because a server that ignored a filter would select every session.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kvnode.cli.cluster.clients import fetch
from kvnode.cli.connection import ClusterAccess, expect_requests
from kvnode.cli.output import fail
from kvnode.client import KvnodeClient
from kvnode.client.results import expecting
from kvnode.errors import BadRequest, KvnodeError, PermissionDenied
from kvnode.net.addresses import canonical_ip

_CONCURRENCY: Final = 16
_LOCAL: Final = ("127.0.0.1", "::1")
"""These addresses mean another host on each node."""


class Creator(NamedTuple):
    """The client that created a session. Unknown fields are empty."""

    address: str = ""
    via: str = ""
    """The node that received the request."""
    accessor: str = ""
    description: str = ""


class CreatedSession(NamedTuple):
    """An item of ``/v1/session/creators``."""

    session_id: str
    creator: Creator
    holds_keys: bool
    """Keys that ACLs hide from the caller count too."""


class CreatorFilter(NamedTuple):
    """The values that a creator must have. None matches any value."""

    address: str | None
    via: str | None
    accessor: str | None

    def validated(self) -> CreatorFilter:
        """Return the filter in canonical spelling. Exit with 2 if a value is empty or malformed."""
        for name, value in self._asdict().items():
            if value is not None and not value.strip():
                fail(
                    f"--{name} is empty; kvnode session list --by-creator shows the values", code=2
                )
        if self.address is None:
            return self
        try:
            ipaddress.ip_address(self.address)
        except ValueError:
            fail(
                f"--address must be a client's IP address without a port, not {self.address!r}",
                code=2,
            )
        return self._replace(address=canonical_ip(self.address))

    def matches(self, creator: Creator) -> bool:
        """Whether a creator has all the values. An unknown one has none."""
        actual = (creator.address, creator.via, creator.accessor)
        return all(
            wanted is None or wanted.lower() == value.lower()
            for wanted, value in zip(self, actual, strict=True)
        )


def read_creators(cluster: ClusterAccess) -> list[CreatedSession]:
    """Return the sessions that the token may read, with their creators.

    Raises:
        BadRequest: ACLs hide the creators, or the server does not record them.
    """
    try:
        items = fetch(cluster, "/v1/session/creators")
    except PermissionDenied as error:
        raise BadRequest(f"the creators of sessions require operator:read: {error}") from error
    if items is None:
        raise BadRequest("the creators of sessions require a kvnode server")
    with expecting("the creators of sessions", b"", is_shown=False):
        return [
            CreatedSession(
                item["ID"],
                Creator(item["Address"], item["Via"], item["Accessor"], item["Description"]),
                item["HoldsKeys"],
            )
            for item in items
        ]


def count_by_creator(sessions: Iterable[CreatedSession]) -> list[dict[str, Any]]:
    """Count the sessions of each token and address, largest first. Only a local address keeps its ``via``."""
    groups: defaultdict[Creator, list[bool]] = defaultdict(list)
    for _, creator, holds_keys in sessions:
        via = creator.via if creator.address in _LOCAL else ""
        groups[creator._replace(via=via)].append(holds_keys)
    return [
        {"sessions": len(holding), "with_keys": sum(holding)} | creator._asdict()
        for creator, holding in sorted(groups.items(), key=lambda group: (-len(group[1]), group[0]))
    ]


@dataclass(slots=True)
class Destruction:
    """The outcome of destroying many sessions."""

    destroyed: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    """The sessions that remain because they hold keys."""
    error: KvnodeError | None = None
    """The failure that stopped the work."""


async def destroy_sessions(
    kv: KvnodeClient, session_ids: Sequence[str], *, with_keys: bool
) -> Destruction:
    """Destroy sessions whose creators are known, and stop at the first error.

    A cluster that records creators also knows ``if-no-keys``, which spares a session that has acquired a key
    since it was listed.
    """
    outcome = Destruction()
    remaining = iter(session_ids)
    query = [] if with_keys else [("if-no-keys", "")]

    async def work() -> None:
        while outcome.error is None and (session_id := next(remaining, None)):
            try:
                reply = await kv.requester.request(
                    "PUT", f"/v1/session/destroy/{session_id}", query, safe=True
                )
                (outcome.destroyed if reply.json() else outcome.skipped).append(session_id)
            except KvnodeError as error:
                outcome.error = error

    expect_requests(kv, len(session_ids))
    await asyncio.gather(*[work() for _ in range(_CONCURRENCY)])
    return outcome
