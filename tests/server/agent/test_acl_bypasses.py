"""Warnings about an open peer port and about members with weaker ACL settings."""

from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvnode.common.conditions import Conditions, Severity
from kvnode.server.agent.tasks.acl_bypasses import AclBypassMonitor, Bypasses
from kvnode.server.config import Config
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.replica.facade import MemberStatus
from kvnode.server.replication.transport.secret import PeerSecrets, parse_secrets
from tests.support.ports import free_ports
from tests.support.processes import Node, running

SECRET = "0123456789abcdef"
DENY: dict[str, Any] = {"acl_enabled": True, "acl_default_policy": "deny"}


def member(name: str, mode: str = "") -> MemberStatus:
    return MemberStatus(NodeId(name), name, "", "", True, False, True, Index(0), acl_mode=mode)


def monitor_of(
    members: list[MemberStatus], secret: str = SECRET, **settings: Any
) -> AclBypassMonitor:
    secrets = parse_secrets(secret, "test") if secret else PeerSecrets()
    return AclBypassMonitor(Config(**settings), lambda: secrets, lambda: members)


@pytest.mark.parametrize(
    ("secret", "settings", "is_open"),
    [
        ("", DENY, True),
        ("", {}, False),
        (SECRET, DENY, False),
        ("", DENY | {"bind": "127.0.0.1"}, False),
        ("allow-none", DENY, True),
        (f"{SECRET}\nallow-none", DENY, True),
        ("", DENY | {"tls_cert_file": "c"}, False),
        ("", DENY | {"tls_cert_file": "c", "tls_peers": "prefer"}, True),
        ("", DENY | {"tls_cert_file": "c", "tls_peers": "off"}, True),
    ],
)
def test_peer_port_is_open_unless_a_secret_or_tls_is_required(
    secret: str, settings: dict[str, Any], is_open: bool
) -> None:
    assert monitor_of([], secret, **settings).find() == Bypasses(is_open)


def test_members_are_compared_with_this_node() -> None:
    members = [
        member("same", "deny+sessions"),
        member("stricter", "deny+key-list+sessions"),
        member("warns", "warn"),
        member("off", "off"),
        member("future", "other"),
        member("never-connected"),
    ]
    found = monitor_of(members, **DENY).find()
    assert found.weaker == (("warns", "warn"), ("off", "off"))
    lists = monitor_of(members[:2], **DENY, acl_enable_key_list_policy=True)
    assert lists.find().weaker == (("same", "deny+sessions"),)
    sessions = monitor_of([member("same", "deny")], **DENY)
    sessions.report_to(conditions := Conditions())
    assert list(conditions.public_messages(Severity.WARNING)) == ["acl_weaker"]
    assert (
        monitor_of(members[:3], acl_enabled=True, acl_protect_sessions=False).find() == Bypasses()
    )


def test_each_finding_is_logged_once() -> None:
    members = []
    monitor = monitor_of(members, "", **DENY)
    with capture_logs() as logs:
        monitor.log_changes()
        members.append(member("b", "off"))
        monitor.log_changes()
        monitor.log_changes()
    events = [entry["event"] for entry in logs]
    assert events == ["peer_port_unprotected", "member_acl_weaker"]


@pytest.mark.integration
async def test_server_reports_an_agent_that_disables_acls_and_stays_ready(tmp_path: Path) -> None:
    ports = free_ports(4)
    legacy = 'acl_datacenter = "dc1"\nacl_default_policy = "deny"\nacl_master_token = "root"'
    server = Node("server", tmp_path / "s", ports[0], ports[1], ["--bootstrap", f"-hcl={legacy}"])
    joins = ["--server=false", "--acl-enabled=false", f"--retry-join=127.0.0.1:{ports[1]}"]
    agent = Node("agent", tmp_path / "a", ports[2], ports[3], joins)
    async with running([server, agent]) as nodes:

        async def is_reported() -> bool:
            return bool(server.events("member_acl_weaker")) and await nodes.is_ready(server)

        await nodes.until(is_reported, "the report", 60)
        assert server.events("member_acl_weaker")[0]["member"] == "agent"
        async with nodes.session.put(f"{server.url}/v1/kv/a") as response:
            assert response.status == 403
        async with nodes.session.get(f"{server.url}/health/ready") as response:
            report = await response.text()
        assert "note peer_port: " not in report, "the port is on loopback"
        assert "note acl_weaker: " in report
        async with nodes.session.get(f"{server.url}/v1/agent/members?token=root") as response:
            tags = {each["Name"]: each["Tags"]["acls"] for each in await response.json()}
        assert tags == {"server": "1", "agent": "0"}
        async with nodes.session.get(f"{server.url}/metrics?token=root") as response:
            assert "kvnode_acl_weaker_members 1" in await response.text()
