"""Matches host names against certificates, following the commonly used parts of RFC 6125."""

import ipaddress
from collections.abc import Mapping
from typing import Any

Certificate = Mapping[str, Any]
"""The return value of ``ssl.SSLSocket.getpeercert()``."""


def certificate_names(certificate: Certificate) -> tuple[str, ...]:
    """Return a certificate's DNS names and IP addresses, in order.

    Only subject alternative names count, because matching on the common name is obsolete.
    """
    return tuple(
        str(value)
        for kind, value in certificate.get("subjectAltName", ())
        if kind in ("DNS", "IP Address")
    )


def matches(certificate: Certificate, host: str) -> bool:
    """Return whether a certificate is valid for ``host``, which is a DNS name or an IP address.

    A wildcard matches exactly one leftmost label. IP addresses must match exactly.
    """
    host = host.rstrip(".").lower()
    address = _address(host)
    names = certificate.get("subjectAltName", ())
    if address is not None:
        return any(kind == "IP Address" and _address(str(name)) == address for kind, name in names)
    return any(kind == "DNS" and _dns_matches(str(name).lower(), host) for kind, name in names)


def _dns_matches(pattern: str, host: str) -> bool:
    pattern = pattern.rstrip(".")
    if not pattern or not host:
        return False
    if not pattern.startswith("*."):
        return pattern == host
    first, _, rest = host.partition(".")
    # At least two labels must follow the wildcard, so "*.com" matches nothing.
    return bool(first) and rest == pattern[2:] and "." in rest


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text.strip("[]"))
    except ValueError:
        return None
