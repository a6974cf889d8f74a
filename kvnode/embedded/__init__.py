"""Runs a node as part of an application, so that the application's processes form their own cluster.

    async with Node(data_dir="data", address="10.0.0.1:8300", peers=PEERS) as node:
        await node.wait_until_leader()
        await node.client.put("greeting", "hello")

The node is a child process (``child``), which a thread of the application supervises (``process``). It
therefore keeps its leadership while the application blocks, and it leaves the application's signal handlers,
logging configuration and garbage collector alone. ``settings`` turns the arguments into flags of the agent.
"""

from kvnode.embedded.node import Node, SyncNode

__all__ = ["Node", "SyncNode"]
