"""The defaults and the validation of an embedded node's settings."""

from pathlib import Path
from typing import Any

import pytest

from kvnode.embedded.settings import node_settings
from kvnode.errors import SettingError
from kvnode.server.config import Config


def config(address: str = "", peers: Any = (), environ: Any = (), **settings: Any) -> Config:
    settings.setdefault("data_dir", Path("data"))
    return node_settings(address, peers, settings, dict(environ)).loaded.config


def test_node_without_peers_is_a_cluster_of_one_on_loopback() -> None:
    found = config()
    assert (found.bootstrap_expect, found.bind, found.client) == (1, "127.0.0.1", "127.0.0.1")
    assert (found.http_port, found.peer_port, found.dns_port) == (0, 0, -1)
    assert found.node_name == "embedded"


def test_own_address_is_counted_once_in_another_spelling() -> None:
    assert (
        config("Localhost:1", ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]).bootstrap_expect == 3
    )


@pytest.mark.parametrize("peers", [["a:1", "b:1", "c:1"], ("b:1", "c:1"), "b:1, c:1"])
def test_peers_may_include_or_omit_the_own_address(peers: Any) -> None:
    found = config("a:1", peers)
    assert (found.bootstrap_expect, found.node_name, found.peer_port) == (3, "a-1", 1)


def test_settings_and_variables_override_the_defaults() -> None:
    found = config(
        join_srv="_raft._tcp.app", node_meta={"zone": "a,b"}, ui=False,
        environ={"KVNODE_BOOTSTRAP_EXPECT": "5", "KVNODE_HTTP_PORT": "81"},
    )  # fmt: skip
    assert (found.bootstrap_expect, found.http_port, found.ui) == (5, 81, False)
    assert (found.bind, found.node_meta) == ("0.0.0.0", ("zone:a,b",))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"join_srv": "_raft._tcp.app"}, "bootstrap_expect: set it"),
        ({"peers": ["all-nodes"]}, "bootstrap_expect: set it"),
        ({"address": "http://a:1"}, "address: not an address"),
        ({"htp_port": 1}, "did you mean --http-port"),
        ({"http_port": -1}, "needs its HTTP port"),
        ({"log_format": "text"}, "logs through the logger"),
        ({"data_dir": None}, "--data-dir: required"),
    ],
)
def test_invalid_settings_are_rejected(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(SettingError, match=message):
        config(**settings)
