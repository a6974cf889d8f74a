"""Each step of a catalog command touches only a few rows, regardless of the catalog's size."""

from collections.abc import Iterator
from typing import Any

import pytest

from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import HANDLERS, Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.engine import Rows
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.support.store.memory import MemoryEngine

ROWS = 100
ROWS_MAX = 20


class Counted:
    """Counts the rows that are read, except those that the batch has removed."""

    def __init__(self, store: Store) -> None:
        self.rows = 0
        self.batch = Batch(self, store.meta)
        self._engine = store.engine

    def get(self, raw: bytes) -> bytes | None:
        self.rows += 1
        return self._engine.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        for row in self._engine.scan(start, stop):
            self.rows += row[0] not in self.batch.overlay
            yield row


def commands() -> Iterator[Command]:
    yield Register("n", Node("", "n", "10.0.0.1"), checks=(Check("n", "c", "c", "passing"),))
    for number in range(ROWS):
        name = f"n{number}"
        yield Register(name, Node("", name, "10.0.0.1"))
        check = Check("n", f"c{number}", "c", "passing", service_id="s0")
        yield Register("n", service=Service("n", f"s{number}", "web"), checks=(check,))
        id_ = f"{number:08x}-1111-4111-8111-111111111111"
        yield SessionCreate(id_, "", "n", 0, RELEASE, "", 0, ("c",), (), checked=True)


def rows_by_step(command: Any) -> list[int]:
    store = Store(MemoryEngine())
    store.apply_batch(list(enumerate(commands(), 1)))
    counted = Counted(store)
    steps = HANDLERS[type(command)](counted.batch, store.applied_index + 1, command)
    assert not isinstance(steps, Result)
    found = []
    for _ in steps:
        found.append(counted.rows)
        counted.rows = 0
    return [*found, counted.rows]


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        Deregister("n"),
        Deregister("n", service_id="s0"),
        Deregister("n", check_id="c"),
        Register("n", Node("", "n", "10.0.0.2")),
        Register("n", service=Service("n", "s0", "web"), replace_checks=True),
        Register("new", Node("7a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77", "new", "10.0.0.2")),
    ],
)
def test_a_step_reads_a_few_rows(command: Command) -> None:
    found = rows_by_step(command)
    assert max(found) <= ROWS_MAX < ROWS <= sum(found)


def test_deregistering_one_instance_does_not_read_the_others() -> None:
    assert sum(rows_by_step(Deregister("n", service_id="s7"))) <= ROWS_MAX


def test_many_node_checks_read_the_services_of_their_node_once() -> None:
    checks = tuple(Check("n", f"new{number}", "c", "passing") for number in range(20))
    one, many = (sum(rows_by_step(Register("n", checks=some))) for some in (checks[:1], checks))
    assert many < 2 * one
