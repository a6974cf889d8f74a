"""Tests of ``/upgrade``: the members' versions and feature levels, and finalizing an upgrade."""

import asyncio

import pytest

from kvnode.errors import LevelTooLow
from kvnode.server.core.feature_levels import LEVEL as NEW
from kvnode.server.core.feature_levels import LEVEL_FLOOR as OLD
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode, Start

TOO_OLD = "this needs kvnode 0.11.0 or newer on all members: kvnode-1 runs kvnode 0.10.0"


@pytest.fixture
async def node(start: Start) -> HttpNode:
    return await start(replica=ObservedReplica(3, level=OLD, finalize_after_s=90))


async def test_status_reports_what_blocks_the_upgrade(node: HttpNode) -> None:
    await asyncio.sleep(10)
    assert (await node.request_json("GET", "/upgrade"))["remaining_s"] == 80
    node.replica.stop_member(1)
    node.replica.report(
        members=tuple(
            member._replace(version=version, level=level)
            for member, version, level in zip(
                node.replica.status().members, ("0.11.0", "0.10.0"), (NEW, OLD), strict=False
            )
        )
    )
    found = await node.request_json("GET", "/upgrade")
    members = found.pop("members")
    assert found == {
        "level": OLD,
        "next_level": NEW,
        "waiting_for": "kvnode-1 is unreachable",
        "remaining_s": None,
    }
    assert [(one["name"], one["version"], one["level"]) for one in members] == [
        ("kvnode-0", "0.11.0", NEW),
        ("kvnode-1", "0.10.0", OLD),
    ]


async def test_finalize_returns_the_level(node: HttpNode) -> None:
    assert await node.request_json("POST", "/upgrade/finalize") == {"level": NEW}


async def test_finalize_needs_all_members_and_a_leader(node: HttpNode) -> None:
    node.replica.stop_member(1)
    response = await node.request("POST", "/upgrade/finalize")
    assert response.status == 409
    assert "kvnode-1 is unreachable" in response.text
    node.replica.stop_member(2)
    assert (await node.request("POST", "/upgrade/finalize")).status == 503


@pytest.mark.parametrize(("path", "status"), [("/kv/a", 409), ("/v1/kv/a", 400)])
async def test_write_that_needs_a_higher_feature_level_is_4xx(
    node: HttpNode, path: str, status: int
) -> None:
    """It must not be 500, because Consul's clients would retry it."""
    node.replica.write_error = LevelTooLow(TOO_OLD)
    response = await node.request("PUT", path, b"v")
    assert response.status == status
    assert TOO_OLD in response.body.decode()


async def test_members_and_metrics_report_versions(node: HttpNode) -> None:
    first, second, _ = node.replica.status().members
    node.replica.report(
        members=(first._replace(version="0.2.0", level=1), second._replace(version=""))
    )
    members = await node.request_json("GET", "/v1/agent/members")
    assert members[0]["Tags"]["kvnode_version"] == "0.2.0"
    assert members[0]["Tags"]["build"] == "1.22.0:", "Consul's clients read this tag"
    assert "kvnode_version" not in members[1]["Tags"]
    metrics = (await node.request("GET", "/metrics")).body.decode()
    assert 'kvnode_member_feature_level{member="kvnode-0",version="0.2.0"} 1.0' in metrics
    assert f"kvnode_feature_level {OLD}.0" in metrics
