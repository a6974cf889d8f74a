"""Nodes with ACLs whose replica is at a chosen feature level."""

from typing import Any

import pytest

from kvnode.server.core.feature_levels import LEVEL
from tests.server.api.backup.sites import NewSite, Site
from tests.support.http.endpoint import MANAGEMENT
from tests.support.replicas import ME, ObservedReplica
from tests.support.server import Start, short_linger, start

__all__ = ["short_linger", "start"]


@pytest.fixture
def new_site(start: Start) -> NewSite:
    async def new(
        *, member_id: str = ME, nodes: int = 1, level: int = LEVEL, **settings: Any
    ) -> Site:
        chosen = {"acl_default_policy": "deny", "acl_initial_management": MANAGEMENT} | settings
        replica = ObservedReplica(nodes, level=level, node_id=member_id)
        return Site(await start(replica=replica, acl_enabled=True, **chosen))

    return new


@pytest.fixture
async def site(new_site: NewSite) -> Site:
    return await new_site()
