"""Warnings about the dates of a certificate and its CA."""

import pytest

from kvnode.common.tls.contexts import LeafCertificate
from kvnode.common.tls.expiry import expiry_warning


@pytest.mark.parametrize(
    ("now", "ca_end", "start"),
    [
        (-1, 999, "the certificate is not valid until 1970-01-01T00:00:00Z"),
        (499, 999, ""),
        (501, 999, "the certificate expires at 1970-01-01T00:10:00Z"),
        (600, 999, "the certificate expired at"),
        (199, 300, ""),
        (201, 300, "the CA expires at 1970-01-01T00:05:00Z"),
        (300, 300, "the CA expired at"),
    ],
)
def test_warning_begins_in_the_last_sixth_of_the_lifetime(
    now: int, ca_end: int, start: str
) -> None:
    warning = expiry_warning(LeafCertificate((), 0, 600, ca_end, ""), now)
    assert warning.startswith(start)
    assert bool(warning) == bool(start)
