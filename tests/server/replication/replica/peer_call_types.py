"""Mistakes in peer calls that mypy must reject. This file is type-checked, but never run.

mypy reports an unused ``type: ignore``, so ``make check`` fails if one of these mistakes goes unnoticed.
"""

from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import Handler
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address
from kvnode.server.replication.replica.probing import IS_PROBING
from kvnode.server.replication.replica.requests.forwarding import WRITE


def calls(node: NodeContext, peer: NodeId, on_bool: Done[bool], on_str: Done[str]) -> None:
    node.peers.call(peer, IS_PROBING, 7, 1.0, on_bool)
    node.peers.call(peer, IS_PROBING, "7", 1.0, on_bool)  # type: ignore[misc]
    node.peers.call(peer, IS_PROBING, 7, 1.0, on_str)  # type: ignore[arg-type]
    node.peers.call(peer, WRITE, [b"command"], 1.0, print)
    node.peers.call(peer, WRITE, ["command"], 1.0, print)  # type: ignore[misc]


def calls_by_address(node: NodeContext, done: Done[tuple[Hello, bool]]) -> None:
    call_address(node.transport, "n1:8300", IS_PROBING, 7, 1.0, done)
    call_address(node.transport, "n1:8300", IS_PROBING, "7", 1.0, done)  # type: ignore[misc]


def handlers(
    node: NodeContext,
    correct: Handler[int, bool],
    wrong_request: Handler[str, bool],
    wrong_response: Handler[int, str],
) -> None:
    node.serve(IS_PROBING, correct)
    node.serve(IS_PROBING, wrong_request)  # type: ignore[arg-type]
    node.serve(IS_PROBING, wrong_response)  # type: ignore[arg-type]
