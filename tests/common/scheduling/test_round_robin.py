"""The order in which the groups of a ``RoundRobin`` take turns. An item's first letter is its group."""

from kvnode.common.scheduling.round_robin import RoundRobin


def filled(items: str) -> RoundRobin[str]:
    queue: RoundRobin[str] = RoundRobin()
    for item in items.split():
        queue.add(item[0], item)
    return queue


def drained(queue: RoundRobin[str]) -> str:
    items = []
    while queue.has_items:
        items.append(queue.next_turn().popleft())
    return " ".join(items)


def test_groups_alternate_and_keep_their_own_order() -> None:
    assert drained(filled("a1 a2 a3 b1 c1 c2")) == "a1 b1 c1 a2 c2 a3"


def test_new_group_precedes_only_the_group_of_the_latest_turn() -> None:
    queue = filled("a1 a2 b1")
    queue.next_turn().popleft()
    queue.add("c", "c1")
    assert drained(queue) == "b1 c1 a2"


def test_group_whose_items_were_removed_gets_no_turn() -> None:
    queue = filled("a1 a2 b1 c1")
    queue.next_turn().popleft()
    queue.remove("a", "a2")
    queue.remove("b", "b1")
    assert [queue.count(group) for group in "abc"] == [0, 0, 1]
    assert drained(queue) == "c1"
