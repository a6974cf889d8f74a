"""Expands ``--retry-join`` into the addresses to try.

One name may cover all nodes, as that of a headless Service does. Consul needs to reach only one of
them, but kvnode's initial nodes must all find each other, so every address of such a name is tried. The
port may be Consul's gossip port; see ``kvnode.common.net.addresses.peer_address_for_serf``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from kvnode.common.net.addresses import Address, is_ip, parse_address, peer_address_for_serf
from kvnode.errors import BadRequest, KvnodeError
from kvnode.server.replication.discovery.unreachable import SilentAddresses

Resolve = Callable[[Address], Awaitable[list[Address]]]
NAME_TIMEOUT_S: Final = 2.0


async def _unresolved(address: Address) -> list[Address]:
    return [address]


class RetryJoin:
    """The addresses of ``--retry-join``."""

    def __init__(
        self, values: Sequence[str], peer_port: int, serf_port: int, resolve: Resolve | None
    ) -> None:
        """Parse the addresses. ``resolve`` returns the IP addresses of a name.

        Raises:
            BadRequest: A value is not an address.
        """
        written = parse_retry_join(values, peer_port)
        translated = peer_seeds_for_serf(written, peer_port, serf_port)
        self.seeds = [translated.get(seed, seed) for seed in written]
        """One seed for each configured address, with kvnode's peer port."""
        self._at_serf = [*map(str, translated)]
        self._written = {str(peer_address): str(seed) for seed, peer_address in translated.items()}
        """The address as the operator wrote it, where kvnode's port replaced Consul's."""
        self._name_of: dict[str, str] = {}
        """The host name that each IP address was resolved from."""
        self._resolve = resolve or _unresolved
        self._silent = SilentAddresses()

    async def places(self) -> list[str]:
        """Return every address to try. Consul's port is included, because a node may be configured to
        use it.
        """
        found = await asyncio.gather(*map(self._ips, self.seeds))
        named = [*map(str, self.seeds)]
        self._name_of = {ip: name for name, ips in zip(named, found, strict=True) for ip in ips}
        return list(dict.fromkeys((*named, *self._name_of, *self._at_serf)))

    async def _ips(self, address: Address) -> list[str]:
        """Return the IP addresses of a name that has several. A single one is resolved when connecting."""
        if is_ip(address.host):
            return []
        try:
            async with asyncio.timeout(NAME_TIMEOUT_S):
                found = await self._resolve(address)
        except KvnodeError, TimeoutError:
            return []  # the connection attempt reports the error
        return [str(each) for each in found] if len(found) > 1 else []

    def tried(self, address: str, problem: str) -> None:
        """Record the outcome of a connection attempt; see ``Discovery.tried``."""
        if problem and address in self._at_serf:
            return  # normally nothing listens on Consul's port
        name = self._name_of.get(address, address)
        now = asyncio.get_running_loop().time()
        self._silent.note(self._written.get(name, name), problem, now)


def ambiguous_seeds(
    values: Iterable[str], peer_port: int, serf_port: int
) -> tuple[tuple[str, str], ...]:
    """Return the pairs of addresses that ``RetryJoin.places`` has for a single configured value."""
    translated = peer_seeds_for_serf(parse_retry_join(values, peer_port), peer_port, serf_port)
    return tuple((str(written), str(peer_address)) for written, peer_address in translated.items())


def parse_retry_join(values: Iterable[str], peer_port: int) -> list[Address]:
    """Parse ``host``, ``host:port`` and ``[v6]:port`` values, and keep their order.

    Args:
        values: The configured values. Empty strings are skipped, because templates produce them.
        peer_port: The port for values that have none.

    Raises:
        BadRequest: A value is not an address. The message names it.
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
            raise BadRequest(f"retry-join {value!r}: port 0 is not valid")
        seeds[Address(address.host.rstrip("."), address.port)] = None
    return list(seeds)


def peer_seeds_for_serf(
    seeds: list[Address], peer_port: int, serf_port: int = 0
) -> dict[Address, Address]:
    """Map each seed with Consul's gossip port to the same host with kvnode's peer port.

    A seed is left unchanged if the mapped address is configured too. Both ports then belong to nodes,
    as when several run on one machine.
    """
    translated = {seed: peer_address_for_serf(seed, peer_port, serf_port) for seed in seeds}
    return {
        seed: peer_address
        for seed, peer_address in translated.items()
        if peer_address is not None and peer_address not in seeds
    }
