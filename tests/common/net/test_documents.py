"""A node's status survives its way to a peer and to a client, also between versions."""

import json

import msgpack
import pytest

from kvnode.common.conditions import READ_THE_LOG, ActiveCondition
from kvnode.common.net.documents.nodes import CountedFinding, NodeStatus, parse_nodes, parse_report
from scripts import condition_docs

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


def test_conditions_of_a_0_9_0_peer_are_completed() -> None:
    condition_docs.page()  # imports every declaration
    sent = [[code, "problem", "message"] for code in ("space_low", "space_short", "unknown")]
    low, short, unknown = parse_report({"conditions": sent}).conditions
    assert [each.stores_writes for each in (low, short, unknown)] == [True, False, False]
    assert (low.remedy[:4], unknown.remedy) == ("Grow", READ_THE_LOG)


@pytest.mark.parametrize(
    ("code", "severity", "stores_writes"),
    [("lagging", "problem", False), ("report_missing", "warning", False), ("hot", "warning", True)],
)
def test_json_of_0_9_0_never_overstates_a_voter(code, severity, stores_writes) -> None:
    condition = {"code": code, "severity": severity, "message": "m", "remedy": "r"}
    (node,) = parse_nodes([{"conditions": [condition]}])
    assert node.conditions[0].stores_writes is stores_writes
