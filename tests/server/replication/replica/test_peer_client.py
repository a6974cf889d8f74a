"""A call checks the peer's feature level, and parses the response."""

from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.errors import PeerUnreachable, RemoteProtocolError, Timeout
from kvnode.server.core.feature_levels import LEVEL as NEW
from kvnode.server.core.feature_levels import LEVEL_FLOOR as OLD
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.peer_client import PeerClient, call_address
from kvnode.server.replication.replica.probing import IS_PROBING
from tests.support.cluster import Completion

PEER = NodeId("n1")


def hello_at(level: int) -> Hello:
    return Hello(1, "cluster", PEER, "n1", 1, "", "", 0, level=level)


def call(hello: Hello | None, *outcome: Any) -> Completion:
    transport = Mock(request=lambda *arguments: arguments[-1](*outcome))
    scheduler = Mock(call_soon=lambda callback, *arguments: callback(*arguments))
    done = Completion()
    PeerClient(transport, scheduler, lambda _peer: hello).call(PEER, IS_PROBING, 7, 1.0, done)
    return done


@pytest.fixture(autouse=True)
def method_is_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IS_PROBING, "level", NEW)


@pytest.mark.parametrize(
    ("hello", "expected"), [(hello_at(NEW), True), (hello_at(OLD), False), (None, False)]
)
def test_only_a_known_peer_of_its_level_supports_a_method(
    hello: Hello | None, expected: bool
) -> None:
    assert PeerClient(Mock(), Mock(), lambda _peer: hello).supports(PEER, IS_PROBING) is expected


def test_peer_that_lacks_the_method_is_not_called() -> None:
    error = call(hello_at(OLD), True, None).error
    assert isinstance(error, PeerUnreachable)
    assert error.took_effect == "no"


@pytest.mark.parametrize("hello", [hello_at(NEW), None])
def test_peer_that_may_have_the_method_is_called(hello: Hello | None) -> None:
    assert call(hello, False, None).value is False


def test_error_of_the_transport_is_passed_on() -> None:
    timeout = Timeout("no response")
    assert call(None, None, timeout).error is timeout


@pytest.mark.parametrize("response", [None, 1, "yes", (True,)])
def test_malformed_response_is_an_error(response: object) -> None:
    assert isinstance(call(None, response, None).error, RemoteProtocolError)
    transport = Mock(request_address=lambda *given: given[-1]((hello_at(0), response), None))
    done = Completion()
    call_address(transport, "n1:8300", IS_PROBING, 7, 1.0, done)
    assert isinstance(done.error, RemoteProtocolError)
