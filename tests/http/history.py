"""Applies commands with an author and a time."""

from __future__ import annotations

from kvnode.store.commands.base import Command
from tests.http.conftest import Node


def apply(node: Node, *commands: Command) -> int:
    store = node.replica.store
    first = max(store.applied_index + 1, node.replica.next_index)
    store.apply_batch(list(enumerate(commands, first)))
    node.replica.next_index = store.applied_index + 1
    return store.applied_index
