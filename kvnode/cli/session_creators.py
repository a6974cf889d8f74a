"""Selects and destroys sessions by their creator.

The command does the matching, because a server that ignored a filter would select every session.
"""

import ipaddress
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from kvnode.cli.cluster.clients import fetch
from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import fail, print_message
from kvnode.cli.progress import progress
from kvnode.client import KvnodeClient
from kvnode.client.results import expecting, parse_boolean
from kvnode.client.routes import path_segment
from kvnode.common.net.addresses import canonical_ip
from kvnode.errors import BadRequest, KvnodeError, PermissionDenied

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


def counted(session_ids: Sequence[str]) -> str:
    """Return a phrase such as ``2 sessions``."""
    return f"{len(session_ids)} session{'' if len(session_ids) == 1 else 's'}"


async def destroy_sessions(
    kv: KvnodeClient, session_ids: Sequence[str], *, with_keys: bool
) -> set[str]:
    """Destroy sessions, and return those that were not spared. At an error, report how many are gone.

    Without ``with_keys``, the server spares a session that has acquired a key since it was listed. Only a
    cluster that records creators supports that.
    """
    destroyed: set[str] = set()
    query = [] if with_keys else [("if-no-keys", "")]

    async def destroy(session_id: str) -> None:
        path = f"/v1/session/destroy/{path_segment(session_id, 'session ID')}"
        if parse_boolean((await kv.requester.request("PUT", path, query, safe=True)).body):
            destroyed.add(session_id)
        advance(1)

    try:
        with progress("destroying", len(session_ids)) as advance:
            await map_concurrently(destroy, session_ids)
    except KvnodeError:
        print_message(f"Stopped after destroying {len(destroyed)} of {counted(session_ids)}.")
        raise
    return destroyed
