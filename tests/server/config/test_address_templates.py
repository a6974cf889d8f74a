"""Consul's address templates, on a machine with made-up interfaces."""

import pytest

from kvnode.errors import SettingError
from kvnode.server.config import interfaces, load

ADDRESSES = {"lo": "127.0.0.1", "docker0": "172.17.0.1", "eth0": "10.0.0.5", "eth1": "8.8.4.1"}


@pytest.fixture(autouse=True)
def _machine(monkeypatch):
    monkeypatch.setattr(interfaces, "interface_addresses", lambda: ADDRESSES)
    monkeypatch.setattr(interfaces, "outgoing_address", lambda *_: "10.0.0.5")


@pytest.mark.parametrize(
    ("template", "expanded"),
    [
        ('127.0.0.2 {{ GetInterfaceIP "lo" }}', "127.0.0.2 127.0.0.1"),
        ("{{GetPrivateIP}} {{- GetPublicIP -}}", "10.0.0.5 8.8.4.1"),
        ("{{ GetPrivateIPs }}", "10.0.0.5 172.17.0.1"),
        ("{{ GetInterfaceIPs `^eth` }}", "10.0.0.5 8.8.4.1"),
        (
            '{{ GetPrivateInterfaces | include "network" "172.16.0.0/12" | attr "address" }}',
            "172.17.0.1",
        ),
        (
            '{{ GetAllInterfaces | exclude "name" "docker|lo" | limit 1 | join "address" " " }}',
            "10.0.0.5",
        ),
        ('{{ GetAllInterfaces | include "flags" "loopback|up" | attr "address" }}', "127.0.0.1"),
    ],
)
def test_template_is_expanded(template, expanded):
    assert load(["--dev", f"-client={template}"], {}).config.client == expanded


def test_template_can_have_a_port_and_be_an_item_of_a_list():
    joins = 'retry_join = ["{{ GetInterfaceIP `eth0` }}:8301", "{{ GetPublicIP }}"]'
    config = load(["--dev", f"-hcl={joins}", "-advertise={{ GetPrivateIP }}:1"], {}).config
    assert (config.retry_join, config.advertise) == (("10.0.0.5:8301", "8.8.4.1"), "10.0.0.5:1")


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ('{{ GetAllInterfaces | sort "size" | attr "address" }}', "supported templates"),
        ('{{ GetAllInterfaces | include "rfc" "1918" | attr "address" }}', "by rfc"),
        ('{{ GetAllInterfaces | include "type" "IPv6" | attr "address" }}', "no such IPv4"),
        ('{{ GetInterfaceIP "(" }}', "unterminated"),
        ("{{ GetPrivateIPs }}", "-bind"),
        ("{{ GetPrivateIP", "-bind"),
    ],
)
def test_unusable_template_is_an_error(template, problem):
    with pytest.raises(SettingError, match=problem):
        load(["--dev", f"-bind={template}"], {})
