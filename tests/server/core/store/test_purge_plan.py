"""A purge follows moves, and names the keys that still have an erased value."""

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.purge_plan import PurgePlan, plan_purge
from kvnode.server.core.store.stored_changes import stored_changes, value_in
from tests.server.core.store.retention.leader import Leader
from tests.support.store.checks import check


@pytest.fixture
def leader(engine):
    leader = Leader(engine)
    leader.apply(RaiseLevel(LEVEL))
    return leader


def transfer(source: bytes, target: bytes, *, is_move: bool = True) -> KvCopy:
    return KvCopy(source, target, source.endswith(b"/"), is_move, True, None, 99, 9999, 99)


def run(leader: Leader, script: str) -> None:
    """Apply words such as ``key=value``, ``source>target`` (move), ``source+target`` (copy) and ``-key``."""
    for word in script.encode().split():
        if b"=" in word:
            leader.write(KvSet(*word.split(b"=")))
        elif b">" in word:
            assert leader.apply(transfer(*word.split(b">"))).value
        elif b"+" in word:
            assert leader.apply(transfer(*word.split(b"+"), is_move=False)).value
        else:
            leader.write(KvDelete(word[1:]))


def purge(leader: Leader, key: bytes, hidden: bytes = b"", read_only: bytes = b"") -> PurgePlan:
    command = PurgeHistory(key, key.endswith(b"/"))
    steps = plan_purge(
        leader.store.past(),
        command,
        lambda name: name != hidden,
        lambda name: name not in (hidden, read_only),
    )
    plan = finish(steps)
    leader.apply(command._replace(moved=tuple(plan.moved)))
    assert check(leader.store) == []
    return plan


def left(leader: Leader) -> str:
    """Return the earlier values that are stored, in the order of their changes."""
    changes = stored_changes(leader.store.past())
    pairs = [(key, value_in(key, revision.record)) for _, key, revision in changes]
    return b" ".join(
        [b"=".join(pair) for pair in pairs if pair[1] and b"busy" not in pair[0]]
    ).decode()


@pytest.mark.parametrize(
    ("script", "key", "kept"),
    [
        pytest.param("old/pw=s old/>new/ new/pw=x", "new/pw", "", id="tree"),
        pytest.param("a=r a=s a>b b=x", "b", "", id="earlier values of the former name"),
        pytest.param("a=s a>b b>c/d c/>e/ -e/d", "e/d", "", id="chain, back"),
        pytest.param("a=s a>b b>c/d c/>e/ -e/d", "a", "", id="chain, forward"),
        pytest.param("a=s a>b b>c c>d -d", "c", "", id="chain, from its middle"),
        pytest.param("a=s a>b b>a a>b b=x", "b", "", id="there and back"),
        pytest.param("o/a=s o/b=t o/>n/ n/a=x n/b=y", "n/", "", id="prefix"),
        pytest.param("o/a=s o/b=t o/>n/ n/b=y", "n/b", "o/a=s", id="neighbor"),
        pytest.param("a=s a>b b=x b=y", "a", "b=x", id="later value of the new name"),
        pytest.param("a=s a>b a=x a=y b=z", "b", "a=x", id="later value of the former name"),
        pytest.param("t=r t>a t=s t>b b=x a=y", "b", "t=r a=r", id="name that was used twice"),
        pytest.param("b=r a=s a>b b=x", "a", "b=r", id="overwritten target"),
        pytest.param("a/x=s a/b/x=t a/>a/b/ a/b/x=y", "a/b/b/x", "a/x=s a/b/x=s", id="into itself"),
        pytest.param("a/b/x=s a/b/b/x=t a/b/>a/ a/x=y", "a/x", "a/b/b/x=t", id="out of itself"),
        pytest.param("o/a=r o/b=s n/a=r o/>n/ n/b=x", "n/b", "o/a=r", id="unchanged target"),
    ],
)
def test_purge_erases_the_moved_values_and_no_others(leader, script, key, kept):
    run(leader, script)
    plan = purge(leader, key.encode())
    assert left(leader) == kept
    assert (plan.earlier, plan.is_hidden) == (set(), False)


@pytest.mark.parametrize(("value", "is_named"), [("secret", True), ("false", False)])
def test_neighbor_with_the_same_value_is_not_erased_and_is_named_unless_that_is_short(
    leader, value, is_named
):
    run(leader, f"o/a={value} o/b={value} o/>n/ n/b=x")
    plan = purge(leader, b"n/b")
    assert left(leader) == f"o/a={value}"
    assert (plan.earlier, plan.current) == (({b"o/a"}, {b"n/a"}) if is_named else (set(), set()))


def test_purge_follows_a_move_that_has_left_the_window(leader):
    run(leader, "old/pw=s old/>new/ new/pw=x")
    leader.churn()
    assert left(leader) == "old/pw=s new/pw=s"
    purge(leader, b"new/pw")
    assert left(leader) == ""


@pytest.mark.parametrize("key", [b"a", b"b"])
def test_copy_and_its_source_are_named(leader, key):
    run(leader, "a=s a+b b+c b+d d=x other=t other=u a=y b=z")
    plan = purge(leader, key)
    assert (plan.moved, plan.current) == ([], {b"c"})
    assert plan.earlier == {b"a", b"b", b"d"} - {key}


@pytest.mark.parametrize(
    ("script", "key", "current"),
    [
        ("a=s a>b", b"b", {b"b"}),
        ("a=s a>b", b"a", {b"b"}),
        ("a=s a=x a=s", b"a", {b"a"}),
        ("a=s a=x", b"a", set()),
    ],
)
def test_current_value_is_named_if_it_is_an_erased_one(leader, script, key, current):
    run(leader, script)
    assert purge(leader, key).current == current
    assert left(leader) == ""


@pytest.mark.parametrize(("key", "other"), [(b"a", b"b"), (b"b", b"a")])
def test_second_purge_completes_one_that_lacked_a_permission(leader, key, other):
    run(leader, "a=s a>b b=x")
    assert purge(leader, key, hidden=other) == PurgePlan([], set(), set(), True)
    assert purge(leader, key, read_only=other) == PurgePlan([], set(), {other}, False)
    assert left(leader) == f"{other.decode()}=s"
    purge(leader, key)
    assert left(leader) == ""
    assert purge(leader, key, hidden=other) == PurgePlan([], set(), set(), False)


def test_plan_does_not_confirm_a_guess_of_a_hidden_value(leader):
    run(leader, "hidden=secret hidden=latest guess=secret guess=latest guess=x")
    assert purge(leader, b"guess", hidden=b"hidden") == PurgePlan([], set(), set(), False)
    run(leader, "-hidden hidden=former hidden=q hidden>a a=y guess=former")
    assert purge(leader, b"a", hidden=b"hidden") == PurgePlan([], set(), set(), True)


@pytest.mark.parametrize("others", [0, 40])
@pytest.mark.parametrize(
    ("erased", "value", "is_named"),
    [
        (b"hunter2", b"pg://app:hunter2@db", True),
        *[(b"s3cret", b"=" * offset + b"s3cret", True) for offset in range(1, 5)],
        (b"hunter2\n", b"x" * 2045 + b"hunter2", True),
        (b"p@ss/w0rd", b"pg://app:p%40ss%2Fw0rd@db", True),
        (b'pass"word', b'{"pw": "pass\\"word"}', True),
        (b"493817", b"pin=493817", True),
        (b"493817", b"14938170", False),
        (b"postgres", b"org.postgresql.Driver", False),
        (b"postgres", b"mypostgres", False),
        (b"postgres", b"postgres", True),
        (b"swordfish", b"pg://app:swordfish@db", True),
        (b"swordfish", b"next=pw%3Dswordfish", True),
        (b"swordfish", b'"app\\nswordfish"', True),
        (b"hunter2", b"xhunter2x", True),
        (b"hunter-1-secret", b"hunter-2-secret", False),
        (b"true", b'{"debug": true}', False),
        (b"false\n", b"debug: false\n", False),
        (b"localhost", b"http://localhost/", False),
    ],
)
def test_values_that_contain_an_erased_one_are_named(
    leader: Leader, others: int, erased: bytes, value: bytes, is_named: bool
) -> None:
    for old in (erased, *[b"%02d-other" % number for number in range(others)], b"rotated"):
        leader.write(KvSet(b"pw", old))
    for key in (b"now", b"then", b"hidden"):
        leader.write(KvSet(key, value))
    run(leader, "then=clean")
    plan = purge(leader, b"pw", hidden=b"hidden")
    assert (plan.current, plan.earlier) == (({b"now"}, {b"then"}) if is_named else (set(), set()))


def test_value_that_was_erased_under_a_former_name_is_found_inside_others(leader: Leader) -> None:
    run(leader, "old=hunter2 url=pg://hunter2@db old=second old>pw")
    assert b"url" not in purge(leader, b"pw", hidden=b"old").current
    assert b"url" in purge(leader, b"pw").current
