"""A node's status survives its way to a peer and to a client, also between versions."""

import json

import msgpack
import pytest

from kvnode.common.conditions import ActiveCondition
from kvnode.common.net.documents.nodes import CountedFinding, NodeStatus, parse_nodes, parse_report

HOT = ActiveCondition("hot", "problem", "rack 7 is hot", "Cool it.", stores_writes=True)
PUBLIC = NodeStatus(reads=3, latency=((0.5, 3),), disconnected=("a",), last_backup=0.0)
PUBLIC = PUBLIC.with_conditions([HOT])
FULL = PUBLIC._replace(
    findings=(CountedFinding(2, "id", "text", "s", "key", b"secret", 1),), settings=(("a", "b"),)
)


def test_peer_receives_the_whole_report() -> None:
    assert parse_report(msgpack.unpackb(msgpack.packb(FULL.as_report() | {"later": 1}))) == FULL


def test_client_receives_no_private_field() -> None:
    document = json.dumps([FULL._replace(acl_mode="deny").as_json()])
    assert parse_nodes(json.loads(document)) == [PUBLIC]


def test_unknown_fields_are_absent_from_the_json() -> None:
    assert not {"disconnected", "last_backup"} & NodeStatus().as_json().keys()


@pytest.mark.parametrize("report", [None, [], {"reads": "3"}, {"conditions": [["code"]]}])
def test_malformed_report_is_rejected(report) -> None:
    assert parse_report(report) is None


@pytest.mark.parametrize("documents", [None, {}, [], [1], [{"name": "n0"}]])
def test_other_document_is_no_list_of_nodes(documents) -> None:
    with pytest.raises(ValueError, match="not a list of nodes"):
        parse_nodes(documents)
