"""Lets tests of upgrades run before any release has a feature level above the floor."""

from __future__ import annotations

import pytest

from kvnode import feature_levels, features
from kvnode.disk import identity
from kvnode.replica.membership.operation import upgrade
from kvnode.store import store
from kvnode.store.commands import cluster
from tests.support.builds import CURRENT

OLD = feature_levels.LEVEL_FLOOR
NEW = OLD + 1
NEW_RELEASE = "9.9.9"


@pytest.fixture
def next_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let this build support the level ``NEW``. The test needs the marker ``interpreted``."""
    monkeypatch.setitem(features.RELEASES, NEW, NEW_RELEASE)
    monkeypatch.setattr(CURRENT, "level", NEW)
    for module in (feature_levels, identity, upgrade, store, cluster):
        monkeypatch.setattr(module, "LEVEL", NEW)
