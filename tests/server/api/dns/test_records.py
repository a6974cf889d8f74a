"""The addresses of reverse lookups."""

from ipaddress import ip_address

import pytest

from kvnode.server.api.dns.records import reverse_address


@pytest.mark.parametrize("address", ["192.0.2.1", "2001:db8::a:1", "::1"])
def test_reverse_name_gives_its_address(address: str) -> None:
    assert reverse_address(f"{ip_address(address).reverse_pointer}.") == address


@pytest.mark.parametrize("first", ["", "1.1.", "11.", "g."])
def test_malformed_ipv6_name_gives_no_address(first: str) -> None:
    assert reverse_address(f"{first}{'0.' * 31}ip6.arpa.") == ""
