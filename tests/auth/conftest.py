"""A node with ACLs in this process."""

from __future__ import annotations

from functools import partial

from kvnode.feature_levels import LEVEL
from kvnode.replica.futures import wait_for
from kvnode.store.commands.cluster import RaiseLevel
from tests.acl.conftest import MANAGEMENT, AclClient, acl_client
from tests.http.conftest import Start, start
from tests.support.acl.logins import serve

__all__ = ["acl_client", "serve", "start"]


async def start_with_acls(start: Start, **settings: object) -> AclClient:
    return AclClient(
        await start(
            acl_enabled=True,
            acl_default_policy="deny",
            acl_initial_management=MANAGEMENT,
            **settings,
        )
    )


async def finalize_upgrade(acl_client: AclClient) -> None:
    await wait_for(partial(acl_client.node.replica.write, RaiseLevel(LEVEL)))


async def secret_for(acl_client: AclClient, rules: str) -> str:
    return str((await acl_client.token(rules))["SecretID"])
