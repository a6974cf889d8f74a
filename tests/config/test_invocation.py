"""The defaults that depend on how the node was invoked."""

from __future__ import annotations

import pytest

from kvnode.config import SETTINGS, load
from kvnode.config.invocation import Invocation
from kvnode.replica.settings import ReplicaSettings


@pytest.mark.parametrize("as_consul", [False, True])
def test_replica_knows_whether_it_stands_in_for_consul(as_consul: bool) -> None:
    config = load(["-data-dir=/d"], {}, Invocation(as_consul=as_consul)).config
    assert ReplicaSettings.of(config).stands_in_for_consul is as_consul
    assert "stands_in_for_consul" not in SETTINGS
