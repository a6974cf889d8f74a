"""Parsing of ``host:port`` addresses and of listen addresses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.common.net.addresses import Address, listen_hosts, parse_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("h:1", Address("h", 1)),
        (" h:1 ", Address("h", 1)),
        ("h", Address("h", 8300)),
        ("[::1]:9", Address("::1", 9)),
        ("[::1]", Address("::1", 8300)),
        ("fd00::1", Address("fd00::1", 8300)),
    ],
)
def test_valid_addresses_are_parsed(text, address):
    assert parse_address(text, 8300) == address


@pytest.mark.parametrize(
    "text",
    ["", ":1", "h:", "h:x", "h:-1", "h:65536", "h:١", "[::1", "[::1]9", "a b:1", "[]:1"],  # noqa: RUF001
)
def test_invalid_addresses_are_rejected(text):
    with pytest.raises(ValueError, match="not an address"):
        parse_address(text, 8300)


def test_port_is_required_without_a_default():
    with pytest.raises(ValueError, match="port is missing"):
        parse_address("h")


@given(st.text(max_size=30))
def test_any_text_is_an_address_or_a_value_error(text):
    """A parsed address also survives a round trip through ``str``."""
    try:
        address = parse_address(text, 8300)
    except ValueError:
        return
    if "[" not in address.host and "]" not in address.host:
        assert parse_address(str(address)) == address


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("127.0.0.1", ["127.0.0.1"]),
        (" 127.0.0.1  [::1]", ["127.0.0.1", "::1"]),
        ("::", ["::", "0.0.0.0"]),
        ("0.0.0.0 ::", ["0.0.0.0", "::"]),
        ("*", [""]),
        ("", [""]),
    ],
)
def test_hosts_to_listen_on(text, hosts):
    assert listen_hosts(text) == hosts
