import pytest

from kvnode.errors import LocalProtocolError, NoLeader, PeerUnreachable, Timeout
from kvnode.transport.requests import OutgoingRequests, Responder


def recording():
    got = []
    return got, lambda value, error: got.append((value, error))


def test_response_completes_its_request_once():
    asked = OutgoingRequests()
    got, done = recording()
    number = asked.add(10.0, done)
    asked.answer(number, "yes", None)
    asked.answer(number, "again", None)
    asked.answer("nonsense", "x", None)
    assert got == [("yes", None)]
    assert len(asked) == 0


def test_only_overdue_requests_expire():
    asked = OutgoingRequests()
    early, done_early = recording()
    late, done_late = recording()
    asked.add(20.0, done_late)
    asked.add(10.0, done_early)
    assert asked.expire(9.9) == 0
    assert asked.expire(10.0) == 1
    assert isinstance(early[0][1], Timeout)
    assert early[0][1].took_effect == "unknown"
    assert late == []
    assert asked.expire(20.0) == 1
    assert asked.expire(1e9) == 0


def test_lost_connection_reports_which_requests_may_have_arrived():
    """RC-58: the outcome is unknown only for requests that were written to the socket."""
    asked = OutgoingRequests()
    got, done = recording()
    asked.add(10.0, done)
    asked.mark_written()
    asked.add(10.0, done)
    asked.fail_on_disconnect("gone")
    assert [error.took_effect for _, error in got] == ["unknown", "no"]
    assert all(isinstance(error, PeerUnreachable) for _, error in got)


def test_callback_can_add_a_request():
    """Retries are sent from inside callbacks."""
    asked = OutgoingRequests()
    got, done = recording()
    asked.add(1.0, lambda v, e: asked.add(5.0, done))
    asked.add(1.0, lambda v, e: asked.add(5.0, done))
    assert asked.expire(1.0) == 2
    assert len(asked) == 2
    assert asked.expire(5.0) == 2
    assert len(got) == 2


def test_responder_responds_exactly_once():
    sent = []
    answer = Responder(3, lambda *args: sent.append(args))
    answer.fail(error := NoLeader())
    with pytest.raises(LocalProtocolError):
        answer.reply(1)
    assert sent == [(3, None, error)]
