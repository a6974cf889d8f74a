import pytest

from kvnode.errors import LocalProtocolError, NoLeader, PeerUnreachable, Timeout
from kvnode.server.replication.transport.requests import OutgoingRequests, Responder


def recording():
    got = []
    return got, lambda value, error: got.append((value, error))


def test_response_completes_its_request_once():
    requested = OutgoingRequests()
    got, done = recording()
    number = requested.add(10.0, done)
    requested.complete(number, "yes", None)
    requested.complete(number, "again", None)
    requested.complete("nonsense", "x", None)
    assert got == [("yes", None)]
    assert len(requested) == 0


def test_only_overdue_requests_expire():
    requested = OutgoingRequests()
    early, done_early = recording()
    late, done_late = recording()
    requested.add(20.0, done_late)
    requested.add(10.0, done_early)
    assert requested.expire(9.9) == 0
    assert requested.expire(10.0) == 1
    assert isinstance(early[0][1], Timeout)
    assert early[0][1].took_effect == "unknown"
    assert late == []
    assert requested.expire(20.0) == 1
    assert requested.expire(1e9) == 0


def test_lost_connection_reports_which_requests_may_have_arrived():
    """RC-58: the outcome is unknown only for requests that were written to the socket."""
    requested = OutgoingRequests()
    got, done = recording()
    requested.add(10.0, done)
    requested.mark_written()
    requested.add(10.0, done)
    requested.fail_on_disconnect("gone")
    assert [error.took_effect for _, error in got] == ["unknown", "no"]
    assert all(isinstance(error, PeerUnreachable) for _, error in got)


def test_callback_can_add_a_request():
    """Retries are sent from inside callbacks."""
    requested = OutgoingRequests()
    got, done = recording()
    requested.add(1.0, lambda v, e: requested.add(5.0, done))
    requested.add(1.0, lambda v, e: requested.add(5.0, done))
    assert requested.expire(1.0) == 2
    assert len(requested) == 2
    assert requested.expire(5.0) == 2
    assert len(got) == 2


def test_responder_responds_exactly_once():
    sent = []
    complete = Responder(3, lambda *args: sent.append(args))
    complete.fail(error := NoLeader())
    with pytest.raises(LocalProtocolError):
        complete.reply(1)
    assert sent == [(3, None, error)]
