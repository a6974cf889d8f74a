"""The limits on the lines of one event."""

from kvnode.common.process.line_budget import (
    LINES_MAX,
    SHARED_LINES_MAX,
    SUBJECT_LINES_MAX,
    LineBudget,
)


def test_noisy_subject_leaves_lines_for_its_group() -> None:
    budget = LineBudget()
    assert sum(budget.admit("web", "a", {"n": n}) for n in range(5000)) == SUBJECT_LINES_MAX
    assert budget.admit("web", "b", {})
    assert budget.withheld == {"a": {"n": 4999, "repeats": 5000 - SUBJECT_LINES_MAX}}
    assert budget.dropped == 0


def test_noisy_group_leaves_a_line_for_each_other_group() -> None:
    budget = LineBudget()
    assert sum(budget.admit("web", n, {}) for n in range(5000)) == SHARED_LINES_MAX
    assert budget.admit("db", "a", {})
    assert not budget.admit("db", "a", {})
    assert not budget.admit("other", "a", {}), "it would precede the older, withheld line"


def test_new_names_are_counted_but_not_retained_beyond_the_limit() -> None:
    budget = LineBudget()
    assert sum(budget.admit(n, n, {}) for n in range(5000)) == LINES_MAX
    assert (budget.withheld, budget.dropped) == ({}, 5000 - LINES_MAX)
