"""The reasons that the log gives for a check's status."""

import pytest

from kvnode.server.core.catalog.status_reasons import status_reason
from kvnode.server.core.store.encoding.catalog import Check

GET = "HTTP GET http://10.0.0.1:500/?key=secret"


@pytest.mark.parametrize(
    ("kind", "status", "output", "reason"),
    [
        (
            "http",
            "critical",
            f"{GET}: 503 Busy Output: secret",
            "the http probe failed: status 503",
        ),
        (
            "http",
            "critical",
            f"{GET}: no response within 1 s",
            "the http probe failed: no response",
        ),
        ("http", "passing", f"{GET}: 200 OK Output: secret", "the http probe succeeded"),
        ("script", "warning", "secret", "the script probe failed"),
        ("ttl", "critical", "secret", "a client set the status"),
        ("alias", "critical", "secret", "the health of the alias's target changed"),
    ],
)
def test_reason_does_not_quote_the_output(kind: str, status: str, output: str, reason: str) -> None:
    check = Check("n", "c", "c", status, output=output, type=kind, is_local=True)
    assert status_reason(check) == reason
