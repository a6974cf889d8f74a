"""A call checks the peer's feature level, and parses the response."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from kvnode.errors import PeerUnreachable, RemoteProtocolError, Timeout
from kvnode.ports import Hello
from kvnode.raft.types import NodeId
from kvnode.replica.membership.joining.admission import JOIN_HOP, JoinRequest
from kvnode.replica.peer_client import PeerClient, call_address
from kvnode.replica.probing import IS_PROBING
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


def test_peer_that_lacks_the_method_is_not_called() -> None:
    error = call(hello_at(IS_PROBING.level - 1), True, None).error
    assert isinstance(error, PeerUnreachable)
    assert error.took_effect == "no"


@pytest.mark.parametrize("hello", [hello_at(IS_PROBING.level), None])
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


@pytest.mark.parametrize(
    ("level", "read_replica", "fields"), [(0, False, 3), (0, True, 4), (4, False, 6)]
)
def test_join_request_has_only_the_fields_that_the_leader_accepts(
    level: int, read_replica: bool, fields: int
) -> None:
    request = JoinRequest("id", "name", "address", read_replica, 4, "0.5.0")
    assert JOIN_HOP.encode_request(request, hello_at(level)) == request[:fields]
