"""The secrets of the nodes that the CLI tests share, and the type of the ``run`` fixture."""

from collections.abc import Callable

from typer.testing import Result

Run = Callable[..., Result]
MANAGEMENT = "5ec2e700-0000-4000-8000-00000000c11a"
PEER_SECRET = "peer-secret-of-the-test-node"
NODE_META = "metadata-of-the-test-node"
