"""Matching a host against the names in a certificate."""

import pytest

from kvnode.common.tls.names import certificate_names, matches
from tests.support.certificates import HOSTS


@pytest.mark.parametrize(
    ("host", "fits"),
    [
        ("127.0.0.1", True),
        ("127.0.0.2", False),
        ("LOCALHOST", True),
        ("localhost.", True),
        ("kvnode-0.kvnode.test.svc.cluster.local", True),
        ("kvnode-0.kvnode.test.svc.cluster.local.", True),
        ("a.b.kvnode.test.svc.cluster.local", False),
        ("kvnode.test.svc.cluster.local", False),
        (".kvnode.test.svc.cluster.local", False),
        ("", False),
        ("0:0:0:0:0:0:0:1", True),
        ("[::1]", True),
        ("kvnode.local", False),
    ],
)
def test_host_is_matched_against_certificate_names(host, fits):
    certificate = {
        "subject": ((("commonName", "kvnode.local"),),),
        "subjectAltName": (
            *(("IP Address" if name == "127.0.0.1" else "DNS", name) for name in HOSTS),
            ("IP Address", "0:0:0:0:0:0:0:1"),
            ("DNS", "*.local"),
            ("URI", "spiffe://kvnode.local"),
        ),
    }
    assert matches(certificate, host) is fits


def test_only_dns_and_ip_names_count():
    certificate = {"subjectAltName": (("DNS", "a"), ("URI", "u"), ("IP Address", "::1"))}
    assert certificate_names(certificate) == ("a", "::1")
    assert certificate_names({}) == ()
