"""The API of the raftos library on an embedded node: replace ``import raftos`` with ``from kvnode import
raftos``.

    raftos.configure({"log_path": "./data", "on_leader": start, "on_follower": stop})
    await raftos.register("127.0.0.1:8000", cluster=["127.0.0.1:8001", "127.0.0.1:8002"])
    await raftos.wait_until_leader("127.0.0.1:8000")
    await raftos.Replicated(name="counter").set(42)

Each replicated object is one key under ``raftos/``. ``docs/reference/embedded.md`` lists the differences from
raftos. The modules have the names of those in raftos.
"""

import importlib.util
import sys

from kvnode.raftos import conf, cryptors, exceptions, log, replicator, serializers, server, state
from kvnode.raftos.conf import config, configure
from kvnode.raftos.replicator import Replicated, ReplicatedDict, ReplicatedList
from kvnode.raftos.server import get_leader, register, stop, wait_until_leader
from kvnode.raftos.state import State

__all__ = [
    "Replicated",
    "ReplicatedDict",
    "ReplicatedList",
    "State",
    "config",
    "configure",
    "get_leader",
    "register",
    "stop",
    "wait_until_leader",
]


# The program's other imports, such as `import raftos.serializers`, then need no change.
if "raftos" not in sys.modules and importlib.util.find_spec("raftos") is None:
    sys.modules["raftos"] = sys.modules[__name__]
    for _module in (conf, cryptors, exceptions, log, replicator, serializers, server, state):
        sys.modules[_module.__name__.removeprefix("kvnode.")] = _module
