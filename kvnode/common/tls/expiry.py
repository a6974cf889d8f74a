"""Decides when a node's certificate needs attention, for the log, ``status`` and ``validate``."""

import time
from typing import Final

from kvnode.common.tls.contexts import LeafCertificate

_WARN_FRACTION: Final = 1 / 6
"""Warn when less than this fraction of a certificate's lifetime is left. Certificates are usually
renewed when a third is left.
"""
RENEW: Final = (
    "replace the certificate and key files; the node reloads them within seconds, without a restart"
)
_RENEW_CA: Final = "add a new CA to --tls-ca-file on all nodes, and then reissue the certificates"


def warning_period_s(leaf: LeafCertificate) -> float:
    """Return how long before an expiry the warnings begin."""
    return (leaf.not_after - leaf.not_before) * _WARN_FRACTION


def expiry_warning(leaf: LeafCertificate, now: float) -> str:
    """Describe a certificate or CA that is invalid at a Unix time or expires soon; otherwise return ""."""
    if leaf.not_before > now:
        return f"the certificate is not valid until {format_time(leaf.not_before)}; check the clock"
    what, end, remedy = "certificate", leaf.not_after, RENEW
    if leaf.ca_not_after <= end:
        what, end, remedy = "CA", leaf.ca_not_after, _RENEW_CA
    if end <= now:
        return f"the {what} expired at {format_time(end)}, so new TLS connections fail; {remedy}"
    if end - now < warning_period_s(leaf):
        return f"the {what} expires at {format_time(end)}; {remedy}"
    return ""


def format_time(seconds: float) -> str:
    """Format a Unix time in UTC, as in RFC 3339."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
