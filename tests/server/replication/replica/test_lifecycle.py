"""The life cycle rejects illegal events, and reports its most significant state."""

import re
from pathlib import Path

import pytest

from kvnode.errors import InvariantBroken
from kvnode.server.replication.replica import lifecycle
from kvnode.server.replication.replica.lifecycle import TRANSITIONS, Data, Lifecycle, Trigger


def after(*events: str) -> Lifecycle:
    life = Lifecycle(Data.INTACT)
    for event in events:
        life.handle(Trigger[event], event.lower())
    return life


@pytest.mark.parametrize(
    "events",
    [
        "BEGIN_RESTORE BEGIN_LOAD",
        "BEGIN_LOAD BEGIN_RESTORE",
        "DISCARD",
        "BECOME_MEMBER JOIN",
        "END_LEAVE",
        "STOP FAIL",
    ],
)
def test_illegal_event_is_rejected_and_changes_nothing(events: str) -> None:
    *legal, illegal = events.split()
    life = after(*legal)
    with pytest.raises(InvariantBroken, match=illegal):
        life.handle(Trigger[illegal])
    assert life.states == after(*legal).states


@pytest.mark.parametrize(
    ("events", "name", "reason"),
    [
        ("", "starting", ""),
        ("BECOME_MEMBER SUSPEND", "suspended", "suspend"),
        ("JOIN SHUT_DOWN BECOME_MEMBER", "stopping", "shut_down"),
        ("BECOME_MEMBER SUSPEND FAIL SHUT_DOWN", "failed", "fail"),
        ("BECOME_MEMBER REMOVE DRAIN FAIL", "removed", "remove"),
    ],
)
def test_most_significant_state_is_reported(events: str, name: str, reason: str) -> None:
    life = after(*events.split())
    assert (life.name, life.reason) == (name, reason)


def test_node_without_data_votes_but_applies_nothing() -> None:
    life = after("BECOME_MEMBER", "BEGIN_LOAD", "DISCARD", "END_LOAD")
    assert (life.may_vote, life.may_load, life.may_apply, life.has_data) == (
        True,
        True,
        False,
        False,
    )


def test_design_document_shows_every_transition() -> None:
    text = Path(lifecycle.__file__).with_name("DESIGN.md").read_text()
    assert set(re.findall(r"(\w+) --> (\w+): (\w+)", text)) == {
        (old.name, new.name, event.name)
        for old, row in TRANSITIONS.items()
        for event, new in row.items()
        if new is not old
    }
