"""Checks after each event that a node's life cycle follows its table, and agrees with its components."""

from enum import Enum
from functools import cache

from kvnode.server.replication.replica.lifecycle import TRANSITIONS, Participation
from kvnode.server.replication.replica.replica import Replica
from tests.support.raft.checkers import Violation


@cache
def _reachable(state: Enum) -> frozenset[Enum]:
    """Return the states to which the table leads. One event of the simulator may cause several steps."""
    found, waiting = {state}, [state]
    while waiting:
        new = set(TRANSITIONS[waiting.pop()].values()) - found
        found |= new
        waiting += new
    return frozenset(found)


class LifecycleChecker:
    """Follows one process."""

    def __init__(self) -> None:
        self._states: tuple[Enum, ...] = ()

    def check(self, replica: Replica) -> None:
        life = replica.node.life
        states = life.states
        if states != self._states:
            for old, new in zip(self._states, states, strict=False):
                _require(new in _reachable(old), f"{old} cannot lead to {new}")
            self._states = states
        if life.is_stopped:
            return
        _require(life.has_data != replica.store.is_discarded, "the store disagrees about its data")
        _require(not life.is_suspended or not replica.is_leader, "a suspended node leads")
        _require(
            Participation.MEMBER not in states or replica.cluster_id, "a member has no cluster"
        )


def _require(condition: object, failure: str) -> None:
    if not condition:
        raise Violation(f"life cycle: {failure}")
