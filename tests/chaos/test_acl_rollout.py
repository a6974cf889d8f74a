"""Enabling ACLs on a running cluster, node by node, while clients keep writing."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from tests.chaos.guarantees import digests_equal
from tests.chaos.processes import Cluster, Node, Writers, check_kept, cluster

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(240)]

MANAGEMENT = "11111111-1111-4111-8111-111111111111"
RULES = """
key_prefix "rules/" { policy = "write" }
agent_prefix "" { policy = "read" }
operator = "read"
"""


def use_token(made: Cluster, secret: str) -> None:
    made.session.headers["X-Consul-Token"] = secret  # type: ignore[index]  # the pool's own


async def create_acl_object(
    made: Cluster, node: Node, what: str, **members: object
) -> dict[str, object]:
    url = f"{node.url}/v1/acl/{what}"
    headers = {"X-Consul-Token": MANAGEMENT}
    async with made.session.put(url, json=members, headers=headers) as response:
        assert response.status == 200, await response.text()
        found: dict[str, object] = await response.json()
        return found


async def restart_all(made: Cluster, writers: Writers, policy: str) -> None:
    """Restart the nodes one at a time with ACLs enabled and the given default policy."""
    for node in made.nodes:
        node.flags = [flag for flag in node.flags if not flag.startswith("--acl")]
        node.flags += [
            "--acl-enabled", f"--acl-default-policy={policy}", f"--acl-initial-management={MANAGEMENT}",
        ]  # fmt: skip
        assert node.stop() == 0
        node.start()
        await made.ready()
        await writers.first_after(time.monotonic(), 10.0)


async def test_acls_are_enabled_without_denying_a_write(tmp_path: Path) -> None:
    async with cluster(tmp_path) as made:
        await made.leader()
        await made.ready()
        async with Writers(made, 4, "rules") as writers:
            await writers.first_after(0.0, 30.0)
            await restart_all(made, writers, "warn")
            warned = made.events("access_would_be_refused")
            assert any("key:write on rules/" in event["lacks"] for event in warned)
            policy = await create_acl_object(
                made, made.nodes[0], "policy", Name="writers", Rules=RULES
            )
            for _ in range(2):  # the second iteration rotates the token
                token = await create_acl_object(
                    made, made.nodes[1], "token", Policies=[{"ID": policy["ID"]}]
                )
                use_token(made, str(token["SecretID"]))
                await writers.first_after(time.monotonic(), 10.0)
            before = len(made.events("access_would_be_refused"))
            await restart_all(made, writers, "deny")
            assert len(made.events("access_would_be_refused")) == before, "new ACL warnings"
        rejected = [event for event in made.events("access_refused") if "rules/" in event["lacks"]]
        assert not rejected, "an authorized write was denied"
        await digests_equal(made, no_stale_addresses=True)
        check_kept(writers, await made.dump(await made.leader(), "rules/"))
        use_token(made, "")
        async with made.session.put(f"{made.nodes[2].url}/v1/kv/rules/x", data=b"1") as response:
            assert response.status == 403
    print(json.dumps({"acknowledged": len(writers.acknowledged), "lost": 0}))
