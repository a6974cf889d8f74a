"""The API server's address, and the ordinal in a pod's name."""

from typing import Any

import pytest

from kvnode.server.agent.settings import kubernetes_warning
from kvnode.server.config import Config
from kvnode.server.replication.kubernetes.credentials import default_api
from kvnode.server.replication.ports import Scale


@pytest.mark.parametrize(
    ("environ", "url"),
    [
        ({}, "https://kubernetes.default.svc"),
        (
            {"KUBERNETES_SERVICE_HOST": "10.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"},
            "https://10.0.0.1:6443",
        ),
        (
            {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": ""},
            "https://[fd00::1]:443",
        ),
    ],
)
def test_api_server_address_comes_from_the_environment(environ: dict[str, str], url: str) -> None:
    assert default_api(environ) == url


@pytest.mark.parametrize(
    ("name", "ordinal"),
    [
        ("kv-0", 0),
        ("kv-12", 12),
        ("kv-read-1", None),
        ("kv", None),
        ("kv-", None),
        ("kv-01", None),
        ("kv-1x", None),
        ("kv--1", None),
        ("kv-٣", None),
        ("other-1", None),
        ("kv-99999999999", None),
    ],
)
def test_only_the_statefulsets_own_pods_have_an_ordinal(name: str, ordinal: int | None) -> None:
    assert Scale("kv", 3, 0).ordinal(name) == ordinal


def test_pods_beyond_the_replica_count_are_surplus() -> None:
    names = [f"kv-{n}" for n in range(5)]
    assert [n for n in names if Scale("kv", 3, 0).is_surplus(n)] == ["kv-3", "kv-4"]
    assert [n for n in names if Scale("kv", 3, 1).is_surplus(n)] == ["kv-4"]
    assert not Scale("kv", 3, 0).is_surplus("kv-read-4")


def test_no_pod_is_surplus_at_zero_replicas() -> None:
    """Scaling to 0 and back must keep every member."""
    assert not any(Scale("kv", 0, 0).is_surplus(f"kv-{n}") for n in range(5))


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ""),
        ({"kubernetes_statefulset": "kv"}, ""),
        ({"kubernetes_statefulset": "other"}, "never removed on scale-down"),
        ({"kubernetes_leader_label": True}, "no effect without --kubernetes-statefulset"),
    ],
)
def test_ineffective_settings_are_reported(settings: dict[str, Any], expected: str) -> None:
    warning = kubernetes_warning(Config(node_name="kv-1", **settings))
    assert expected in warning
    assert bool(expected) == bool(warning)
