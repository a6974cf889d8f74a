"""Queries other nodes during the startup, before this node may use its own identity."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

from kvnode.common.net.addresses import Address
from kvnode.errors import KvnodeError, PeerUnreachable
from kvnode.server.agent.settings import discovery, peer_address, resolver
from kvnode.server.agent.tasks.security import Security
from kvnode.server.config import Config
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.futures import wait_for
from kvnode.server.replication.replica.methods import PeerMethod, Request, Response
from kvnode.server.replication.replica.peer_client import call_address
from kvnode.server.replication.transport.handshake import PROTOCOL
from kvnode.server.replication.transport.tcp import TcpTransport

QUERY_TIMEOUT_S: Final = 2.0
ADDRESSES_MAX: Final = 64


@asynccontextmanager
async def visitor_transport(
    config: Config, security: Security, hints: Mapping[str, str] | None = None
) -> AsyncIterator[TcpTransport]:
    """Provide a transport with this node's name and credentials, but without a cluster or a known ID.

    ``hints`` has the IP addresses to try for host names that do not resolve.
    """
    hello = Hello(
        protocol=PROTOCOL,
        cluster_id="",
        node_id=NodeId(str(uuid.uuid4())),
        name=config.node_name,
        boot=1,
        address=str(peer_address(config)),
        http_address="",
        expect=0,
    )
    lookup = resolver(config)

    async def resolve(address: Address) -> list[Address]:
        try:
            return await lookup(address)
        except PeerUnreachable:
            if hints and address.host in hints:
                return [address._replace(host=hints[address.host])]
            raise

    transport = TcpTransport(
        hello, resolve=resolve, tls=security.peers, secrets=lambda: security.secrets
    )
    try:
        yield transport
    finally:
        await transport.close()


async def discovered_addresses(config: Config) -> list[str]:
    """Look up ``--retry-join`` and ``--join-srv`` once."""
    seeds = discovery(config)
    try:
        return (await seeds.lookup())[:ADDRESSES_MAX]
    finally:
        await seeds.close()


async def call(
    transport: TcpTransport, address: str, method: PeerMethod[Request, Response], request: Request
) -> tuple[Hello, Response]:
    """Call a method at an address. Raises ``KvnodeError`` or ``TimeoutError`` if the call fails."""

    def start(done: Done[tuple[Hello, Response]]) -> None:
        call_address(transport, address, method, request, QUERY_TIMEOUT_S, done)

    async with asyncio.timeout(2 * QUERY_TIMEOUT_S):
        return await wait_for(start)


async def query(
    transport: TcpTransport, address: str, method: PeerMethod[Request, Response], request: Request
) -> tuple[Hello, Response] | None:
    """Call a method at an address. Return None if the call fails."""
    try:
        return await call(transport, address, method, request)
    except KvnodeError, TimeoutError:
        return None


async def query_all(
    transport: TcpTransport,
    addresses: list[str],
    method: PeerMethod[Request, Response],
    request: Request,
) -> list[tuple[Hello, Response]]:
    """Call a method at all addresses concurrently, and return the successful responses."""
    responses = await asyncio.gather(
        *(query(transport, address, method, request) for address in dict.fromkeys(addresses))
    )
    return [response for response in responses if response is not None]
