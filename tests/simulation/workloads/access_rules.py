"""Tokens that are given and taken away while their owners write.

Whoever lets a request in has looked at the rules of its own store, which may be behind. Still nothing is
written by a token after the entry that deleted it, whatever happens to leaders and machines in between.
"""

from __future__ import annotations

from typing import Any

from kvnode.acl.models import Token, hashed, to_document
from kvnode.store.commands.acl import (
    ACL_INDEX,
    AclPut,
    AclWrite,
    Permitted,
    read_acl_index,
    read_acl_row,
)
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvSet
from kvnode.store.results import Refused, Value
from kvnode.store.store import Store
from tests.simulation.bench import Client
from tests.simulation.checkers import Violation
from tests.simulation.workloads.base import Workload

TOKENS = tuple(f"token-{number}" for number in range(3))
PREFIX = b"owned/"


class AccessRules(Workload):
    """See the module."""

    name = "access rules"
    weights = (0.0, 0.0, 0.0, 3.0)

    def __init__(self, bench: Any) -> None:
        super().__init__(bench)
        self._known: set[str] = set()
        """Tokens that exist, by what was committed."""
        self._changed = 0
        self._writes = 0

    def turn(self, client: Client) -> None:
        rng, bench = client.rng, self.bench
        node = rng.choice(bench.up())
        if not node.build.is_current:
            bench.read(client, node, "rules of a released version", lambda _: None, _ignore)
            return
        assert node.replica is not None
        get = node.replica.store.engine.get
        as_of, token = read_acl_index(get), rng.choice(TOKENS)
        is_known = read_acl_row(get, "token", token) is not None
        if rng.random() < 0.3:
            row = AclPut("token", token, to_document(Token(token, hashed(token))))
            command: Command = (
                AclWrite(as_of, (), (("token", token),)) if is_known else AclWrite(as_of, (row,))
            )
            bench.write(client, node, command, _ignore)
        elif is_known:
            self._writes += 1
            write = KvSet(PREFIX + token.encode(), b"%d" % self._writes)
            bench.write(client, node, Permitted(as_of, write), _ignore)
        else:
            self.bench.note("refused by the rules")
            bench.read(client, node, "nothing", lambda _: None, _ignore)

    def committed(self, index: int, command: Command, value: Value) -> None:
        if isinstance(command, AclWrite):
            if isinstance(value, Refused):
                self.bench.note("rules had changed")
                return
            if command.as_of < self._changed:
                raise Violation(f"{command} at {index} overlooked the change at {self._changed}")
            self._changed = index
            self._known |= {row_id for _, row_id, _ in command.puts}
            self._known -= {row_id for _, row_id in command.removals}
            self.bench.note("rules changed")
        elif isinstance(command, Permitted) and isinstance(command.command, KvSet):
            token = command.command.key.removeprefix(PREFIX).decode()
            if isinstance(value, Refused):
                self.bench.note("permit had ended")
            elif token not in self._known:
                raise Violation(f"{token} wrote at {index}, after it was deleted")

    def finish(self, store: Store) -> None:
        held = {
            token for token in TOKENS if read_acl_row(store.engine.get, "token", token) is not None
        }
        if held != self._known:
            raise Violation(f"at the end there are {sorted(held)}, not {sorted(self._known)}")
        if store.registry().index(ACL_INDEX) != self._changed:
            raise Violation(f"the index of the rules is not {self._changed}")


def _ignore(*_: Any) -> None:
    pass
