import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.errors import LocalProtocolError, RemoteProtocolError
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport import framing
from kvnode.server.replication.transport.framing import HEADER_BYTES, pack_frame, unpack_hello_frame
from kvnode.server.replication.transport.handshake import (
    Greeting,
    Lane,
    RejectReason,
    check_hello,
    hello_frame,
    parse_hello,
    parse_refused,
    refused_frame,
)

OURS = Hello(1, "c", "a", "kvnode-0", 5, "h0:1", "h0:2", 3)
THEIRS = Hello(1, "c", "b", "kvnode-1", 2, "h1:1", "h1:2", 3)


def over_the_wire(frame):
    return unpack_hello_frame(pack_frame(frame)[HEADER_BYTES:])


@pytest.mark.parametrize("stopping", [False, True])
def test_hello_round_trips(stopping):
    ours = OURS._replace(stopping=stopping)
    frame = over_the_wire(hello_frame(ours, Lane.SNAPSHOT, "b"))
    assert parse_hello(frame) == Greeting(ours, Lane.SNAPSHOT, "b")


def test_hello_without_the_stopping_field_is_not_stopping():
    frame = hello_frame(OURS._replace(stopping=True), Lane.BULK)[:18]
    assert not parse_hello(over_the_wire(frame)).hello.stopping


def test_version_0_2_0_reports_no_acl_mode():
    frame = hello_frame(OURS._replace(acl_mode="deny"), Lane.BULK)
    assert parse_hello(over_the_wire(frame)).hello.acl_mode == "deny"
    assert parse_hello(over_the_wire(frame[:19])).hello == OURS


def test_fields_of_newer_versions_are_ignored():
    """New fields are appended, which permits rolling upgrades."""
    frame = (*hello_frame(OURS, Lane.BULK), "new", 1)
    assert parse_hello(over_the_wire(frame)).hello == OURS


def test_hello_of_version_0_1_0_gets_default_levels():
    newer = OURS._replace(level=3, cluster_level=2, version="0.4.0")
    frame = hello_frame(newer, Lane.BULK)
    assert parse_hello(over_the_wire(frame)).hello == newer
    assert parse_hello(over_the_wire(frame[:15])).hello == OURS


@given(st.lists(st.none() | st.booleans() | st.integers() | st.text() | st.binary(), max_size=14))
def test_arbitrary_hellos_are_parsed_or_rejected(fields):
    for frame in (tuple(fields), (framing.HELLO, "kvnode", *fields)):
        with contextlib.suppress(RemoteProtocolError):
            parse_hello(frame)


@given(st.integers(2, 11), st.none() | st.booleans() | st.integers() | st.text() | st.binary())
def test_one_corrupt_field_never_yields_wrong_types(place, value):
    frame = list(hello_frame(OURS, Lane.FAST, "b"))
    frame[place] = value
    try:
        greeting = parse_hello(tuple(frame))
    except RemoteProtocolError:
        return
    assert [type(v) for v in greeting.hello] == [type(v) for v in OURS]


@pytest.mark.parametrize(
    "changes", [{"name": "x" * 513}, {"node_id": ""}, {"node_id": "x" * 65}, {"boot": -1}]
)
def test_invalid_own_hello_is_a_local_error(changes):
    with pytest.raises(LocalProtocolError):
        check_hello(OURS._replace(**changes))


def test_refused_frames_round_trip():
    for rejection in RejectReason:
        rejected = parse_refused(over_the_wire(refused_frame(rejection, "why", OURS)))
        assert rejected == (rejection, "why", "c")
    assert parse_refused((framing.REFUSED, "invented later", "why", "c")).refusal is None
    with pytest.raises(RemoteProtocolError):
        parse_refused((framing.REFUSED, 1, "why", "c"))
