"""The order in which ``Turns`` serves groups and their items."""

import random
from collections import Counter

import pytest

from kvnode.common.scheduling.turns import Turns

TURN_MAX = 16


def filled(items: str) -> Turns[str]:
    """Return a queue of items whose first letter is their group."""
    queue: Turns[str] = Turns(2)
    for item in items.split():
        queue.add(item[0], item)
    return queue


def drained(queue: Turns[str]) -> str:
    turns = []
    while queue.count:
        turns.append(" ".join(queue.pop() for _ in range(queue.next_turn())))
    return ", ".join(turns)


def share_of(wanted: str, groups: list[str]) -> float:
    """Return a group's share of the items, if each item is queued again as soon as it is served."""
    queue: Turns[str] = Turns(TURN_MAX)
    for group in random.Random(0).sample(groups, len(groups)):
        queue.add(group, group)
    served = Counter[str]()
    while served.total() < 20 * len(groups):
        for group in [queue.pop() for _ in range(queue.next_turn())]:
            served[group] += 1
            queue.add(group, group)
    return served[wanted] / served.total()


def test_two_groups_alternate() -> None:
    assert drained(filled("a1 a2 a3 a4 a5 b1 b2 b3")) == "a1 a2, b1 b2, a3 a4, b3, a5"


def test_oldest_items_get_as_many_places_as_the_preceding_group_used() -> None:
    queue = filled("a1 a2 a3 a4 a5 a6 b1 c1 c2 d1")
    assert drained(queue) == "a1 a2, b1, a3, c1 c2, a4 a5, d1, a6"


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("size", [1, 5, TURN_MAX])
@pytest.mark.parametrize(("connections", "expected"), [(200, 0.2), (800, 0.5), (7200, 0.5)])
def test_large_group_gets_its_share_of_the_items_up_to_a_half(
    size: int, connections: int, expected: float
) -> None:
    others = [str(number // size) for number in range(800)]
    share = share_of("balancer", ["balancer"] * connections + others)
    assert share == pytest.approx(expected, abs=0.05)


def test_new_group_does_not_wait_for_a_backlog() -> None:
    queue = filled(" ".join(f"a{number}" for number in range(1000)) + " b1 c1")
    assert drained(queue).startswith("a0 a1, b1, a2, c1, ")


@pytest.mark.parametrize("seed", range(5))
def test_each_group_keeps_its_order_if_turns_end_early(seed: int) -> None:
    rng, queue = random.Random(seed), Turns[tuple[str, int]](3)
    added = [(rng.choice("aaaabcdef"), number) for number in range(500)]
    arrivals, served = added[::-1], []
    while arrivals or queue.count:
        for _ in range(min(len(arrivals), rng.randint(0 if queue.count else 1, 4))):
            queue.add(arrivals[-1][0], arrivals.pop())
        for _ in range(rng.randint(1, queue.next_turn())):
            served.append(queue.peek())
            assert queue.pop() == served[-1]
    assert sorted(served, key=lambda item: item[0]) == sorted(added)
