"""Only a change that rejects what a node accepts now counts as a lockout."""

import pytest

from kvnode.cli.upgrade.lockouts import client_lockouts, lowers_protection, peer_lockouts
from kvnode.cli.upgrade.steps import steps_between
from kvnode.server.config import Config

OPEN = {
    "acl_enabled": False, "acl_default_policy": "allow",
    "client": "0.0.0.0", "http_port": 8500, "tls_http": False, "tls_port": -1,
}  # fmt: skip
DENY = {"acl_enabled": True, "acl_default_policy": "deny"}
WARN = {"acl_enabled": True, "acl_default_policy": "warn"}
CERTIFICATE = {"tls_cert_file": "tls.crt"}
SECRET = "0123456789abcdef"


@pytest.mark.parametrize(
    ("running", "settings", "cause"),
    [
        ({}, {}, ""),
        ({}, DENY, "without a token"),
        (WARN, DENY, "without a token"),
        ({}, WARN, ""),
        (DENY, DENY, ""),
        (DENY, {}, ""),
        (DENY, DENY | {"acl_enable_key_list_policy": True}, "Tokens would lose access"),
        (DENY | {"acl_protect_sessions": False}, DENY, ""),
        ({"dns_port": 8600}, {"dns_port": -1}, "DNS clients"),
        ({"dns_port": 8600}, {}, ""),
        ({"datacenter": "dc1"}, {"datacenter": "dc2"}, "the datacenter dc1"),
        ({}, {"http_port": 8600}, "8500 would be locked out, because it closes"),
        ({"http_port": 0}, {"http_port": 0}, ""),
        ({}, CERTIFICATE, "changes it to HTTPS"),
        ({"tls_http": True}, {}, "changes it to plain HTTP"),
        ({}, CERTIFICATE | {"tls_http": False, "tls_port": 8501, "tls_verify_clients": True}, ""),
        ({"tls_port": 8501}, {}, "8501 would be locked out"),
        ({}, {"client": "127.0.0.1"}, "limits it to loopback"),
        ({"client": "127.0.0.1"}, {"client": "127.0.0.1"}, ""),
        ({"tls_http": True}, CERTIFICATE | {"tls_verify_clients": True}, "have a certificate"),
        (
            {"tls_http": True, "tls_verify_clients": True},
            CERTIFICATE | {"tls_verify_clients": True},
            "",
        ),
    ],
)
def test_clients(running, settings, cause):
    found = list(client_lockouts(OPEN | running, Config(**{"client": "0.0.0.0"} | settings)))
    assert len(found) == bool(cause)
    assert cause in "".join(found)


STAGES = {
    "none": "",
    "accepted": f"allow-none\n{SECRET}",
    "presented": f"{SECRET}\nallow-none",
    "required": SECRET,
}


@pytest.mark.parametrize("own", STAGES)
@pytest.mark.parametrize("other", STAGES)
def test_peer_secret_may_be_one_step_apart(own, other):
    distance = abs(list(STAGES).index(own) - list(STAGES).index(other))
    found = list(peer_lockouts([{"peer_secret_use": other}], Config(peer_secret=STAGES[own])))
    assert bool(found) is (distance > 1)


@pytest.mark.parametrize(
    ("other", "settings", "is_cut_off"),
    [
        ({"tls_http": True, "tls_peers": "require"}, {}, True),
        ({"tls_http": True, "tls_peers": "require"}, CERTIFICATE | {"tls_peers": "prefer"}, False),
        ({"tls_http": False, "tls_peers": "require"}, {}, False),
        ({"tls_http": True, "tls_peers": "prefer"}, {}, False),
        ({"tls_peers": "require", "authenticates_peers": False}, CERTIFICATE, True),
        ({"tls_peers": "prefer", "authenticates_peers": False}, CERTIFICATE, False),
        ({"tls_http": True, "tls_peers": "off"}, CERTIFICATE, True),
        ({"tls_http": True, "tls_peers": "off"}, CERTIFICATE | {"tls_peers": "prefer"}, False),
    ],
)
def test_peer_tls(other, settings, is_cut_off):
    assert bool(list(peer_lockouts([other], Config(**settings)))) is is_cut_off


def test_only_explicit_settings_lower_the_protection():
    assert lowers_protection(DENY, Config(acl_enabled=False, given=("acl_enabled",)))
    assert not lowers_protection(DENY, Config(read_replica=True))
    assert not lowers_protection(OPEN, Config())


def test_only_the_steps_of_these_levels_and_settings_are_named():
    assert steps_between(8, 8, [DENY]) == []
    assert len(steps_between(7, 8, [OPEN | {"cluster_hosts": ["kv"], "direct_clients": True}])) == 1
    assert "secrets of new tokens" in steps_between(7, 8, [OPEN, DENY])[1]
    assert len(steps_between(7, 8, [])) == 3
