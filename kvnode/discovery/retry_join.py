"""``--retry-join``: the addresses that an operator wrote down, and where to ask for the nodes they stand for.

A name may stand for all nodes, as that of a headless Service does. Consul needs only one of them, which knows
the others; here the founders have to find each other, so every address of such a name is asked. The port may
be that of Consul's gossip, see ``kvnode.net.addresses.beside_serf``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from kvnode.discovery.unreachable import SilentAddresses
from kvnode.errors import BadRequest, KvnodeError
from kvnode.net.addresses import Address, beside_serf, is_ip, parse_address

Resolve = Callable[[Address], Awaitable[list[Address]]]
NAME_TIMEOUT_S: Final = 2.0


async def _unresolved(address: Address) -> list[Address]:
    return [address]


class RetryJoin:
    """The addresses of ``--retry-join``."""

    def __init__(
        self, values: Sequence[str], peer_port: int, serf_port: int, resolve: Resolve | None
    ) -> None:
        """For ``resolve`` see ``Discovery``.

        Raises:
            BadRequest: A value is not an address.
        """
        written = parse_retry_join(values, peer_port)
        beside = peers_beside(written, peer_port, serf_port)
        self.seeds = [beside.get(seed, seed) for seed in written]
        """One for each address that was written, at kvnode's port."""
        self._at_serf = [*map(str, beside)]
        self._written = {str(ours): str(seed) for seed, ours in beside.items()}
        """The address as the operator wrote it, where kvnode's port replaced Consul's."""
        self._name_of: dict[str, str] = {}
        """The name that an IP address was found by."""
        self._resolve = resolve or _unresolved
        self._silent = SilentAddresses()

    async def places(self) -> list[str]:
        """Return every address to ask at, Consul's port included: a node may have been given it."""
        found = await asyncio.gather(*map(self._ips, self.seeds))
        named = [*map(str, self.seeds)]
        self._name_of = {ip: name for name, ips in zip(named, found, strict=True) for ip in ips}
        return list(dict.fromkeys((*named, *self._name_of, *self._at_serf)))

    async def _ips(self, address: Address) -> list[str]:
        """Return the addresses of a name that has several; a single one is looked up when it is dialled."""
        if is_ip(address.host):
            return []
        try:
            async with asyncio.timeout(NAME_TIMEOUT_S):
                found = await self._resolve(address)
        except (KvnodeError, TimeoutError):
            return []  # dialling it reports why
        return [str(each) for each in found] if len(found) > 1 else []

    def tried(self, address: str, problem: str) -> None:
        """Note the outcome of asking at an address, see ``Discovery.tried``."""
        if problem and address in self._at_serf:
            return  # normally nobody listens at Consul's port
        name = self._name_of.get(address, address)
        now = asyncio.get_running_loop().time()
        self._silent.note(self._written.get(name, name), problem, now)


def parse_retry_join(values: Iterable[str], peer_port: int) -> list[Address]:
    """Parse ``host``, ``host:port``, ``[v6]:port``, in the order written.

    Args:
        values: What was given; empty texts are skipped, since templates produce them.
        peer_port: Port where none is written.

    Raises:
        BadRequest: A value is not an address; the message names it.
    """
    seeds: dict[Address, None] = {}
    for value in values:
        if not value.strip():
            continue
        if "=" in value:
            raise BadRequest(f"retry-join {value!r}: cloud auto-join is not supported")
        try:
            address = parse_address(value, peer_port)
        except ValueError as error:
            raise BadRequest(f"retry-join: {error}") from error
        if address.port == 0:
            raise BadRequest(f"retry-join {value!r}: port 0 is no port")
        seeds[Address(address.host.rstrip("."), address.port)] = None
    return list(seeds)


def peers_beside(
    seeds: list[Address], peer_port: int, serf_port: int = 0
) -> dict[Address, Address]:
    """Map each seed at a gossip port of Consul's to the seed of the node that is meant.

    A seed stays as it is where that other one is written down as well: then both ports belong to nodes, as on
    one machine.
    """
    beside = {seed: beside_serf(seed, peer_port, serf_port) for seed in seeds}
    return {seed: ours for seed, ours in beside.items() if ours is not None and ours not in seeds}
