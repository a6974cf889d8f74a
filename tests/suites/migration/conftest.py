"""A Consul server with ACLs, which is also the agent of the host ``web1``."""

import pytest

from tests.suites.migration.api import Api
from tests.support.consul import consul
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import Wire
from tests.support.waiting import block_until

__all__ = ["consul"]


@pytest.fixture
def further_settings() -> dict[str, object]:
    """Tests override this fixture."""
    return {}


@pytest.fixture
def consul_settings(further_settings: dict[str, object]) -> dict[str, object]:
    tokens = {"master": MANAGEMENT, "agent": MANAGEMENT}
    return {
        "node_name": "web1",
        "primary_datacenter": "dc1",
        "connect": {"enabled": True},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        **further_settings,
    }


@pytest.fixture
def old(consul: Wire) -> Api:
    """Consul's API, once it has registered its own node."""
    api = Api(f"http://127.0.0.1:{consul.port}")
    block_until(lambda: api("GET", "health/node/web1"))
    return api
