"""The loop stays awake only for a client that asks again at once, and only for a moment."""

from __future__ import annotations

from kvnode.http.server.busy_poll import POLL_S, Polling


class Loop:
    """Each turn takes a tenth of the time for which it may stay awake."""

    def __init__(self) -> None:
        self.now = 1.0
        self.due = []
        self.polling = Polling(self.due.append, lambda: self.now)

    def answer_and_wait(self, tenths: int) -> int:
        """Return in how many turns it stayed awake before the next request."""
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


def test_it_sleeps_for_clients_that_take_their_time() -> None:
    loop = Loop()
    assert [loop.answer_and_wait(30) for _ in range(3)] == [0, 0, 0]


def test_it_stays_awake_from_the_second_quick_request_until_the_first_slow_one() -> None:
    loop = Loop()
    assert [loop.answer_and_wait(wait) for wait in (4, 4, 4, 100, 100)] == [0, 4, 4, 10, 0]


def test_it_sleeps_while_a_request_is_in_progress() -> None:
    loop = Loop()
    for _ in range(2):
        loop.answer_and_wait(4)
    loop.due.pop()()
    assert loop.due == []
