"""Tests of busy polling, which runs only briefly and only for back-to-back requests."""

from __future__ import annotations

from kvnode.http.server.busy_poll import POLL_S, BusyPoller


class Loop:
    """A fake event loop in which each iteration takes a tenth of the polling window."""

    def __init__(self) -> None:
        self.now = 1.0
        self.due = []
        self.polling = BusyPoller(self.due.append, lambda: self.now)

    def answer_and_wait(self, tenths: int) -> int:
        """Return the number of iterations that the loop polled before the next request."""
        self.polling.answered()
        awake = 0
        for _ in range(tenths):
            self.now += POLL_S / 9.5
            assert len(self.due) <= 1
            if self.due:
                awake += 1
                self.due.pop()()
        self.polling.asked()
        return awake


def test_loop_does_not_poll_for_slow_clients() -> None:
    loop = Loop()
    assert [loop.answer_and_wait(30) for _ in range(3)] == [0, 0, 0]


def test_loop_polls_from_the_second_quick_request_until_the_first_slow_one() -> None:
    loop = Loop()
    assert [loop.answer_and_wait(wait) for wait in (4, 4, 4, 100, 100)] == [0, 4, 4, 10, 0]


def test_loop_does_not_poll_while_a_request_is_in_progress() -> None:
    loop = Loop()
    for _ in range(2):
        loop.answer_and_wait(4)
    loop.due.pop()()
    assert loop.due == []
