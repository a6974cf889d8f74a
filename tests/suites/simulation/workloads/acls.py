"""ACL workload: tokens are created and deleted while clients write with them.

A node authorizes requests against its own store, which may be stale. Even so, no write by a token may
be applied after the entry that deleted the token, under any fault.
"""

from typing import Any

from kvnode.server.core.acl.models import Token, hashed, to_document
from kvnode.server.core.store.commands.acl import (
    ACL_INDEX,
    AclPut,
    AclWrite,
    Permitted,
    read_acl_index,
    read_acl_row,
)
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.results import Refused, Value
from kvnode.server.core.store.store import Store
from tests.suites.simulation.bench import Client
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation

TOKENS = tuple(f"token-{number}" for number in range(3))
PREFIX = b"owned/"


class Acls(Workload):
    """Checks that deleted tokens cannot write."""

    name = "access rules"
    commands = (AclWrite, Permitted)
    weights = (0.0, 0.0, 0.0, 3.0)

    def __init__(self, bench: Any) -> None:
        super().__init__(bench)
        self._known: set[str] = set()
        """The tokens that exist according to the committed log."""
        self._changed = 0
        self._writes = 0

    def turn(self, client: Client) -> None:
        rng, bench = client.rng, self.bench
        node = rng.choice(bench.up())
        if not node.level:
            bench.read(client, node, "rules of a released version", lambda _: None)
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
            bench.write(client, node, command)
        elif is_known:
            self._writes += 1
            write = KvSet(PREFIX + token.encode(), b"%d" % self._writes)
            bench.write(client, node, Permitted(as_of, write))
        else:
            self.bench.note("refused by the rules")
            bench.read(client, node, "nothing", lambda _: None)

    def committed(self, index: int, command: Command, value: Value) -> None:
        if isinstance(command, AclWrite):
            if isinstance(value, Refused):
                self.bench.note("rules had changed")
                return
            if command.as_of < self._changed:
                raise Violation(f"{command} at {index} ignored the change at {self._changed}")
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
            raise Violation(f"the final tokens are {sorted(held)}, not {sorted(self._known)}")
        if store.catalog().index(ACL_INDEX) != self._changed:
            raise Violation(f"the ACL index is not {self._changed}")
