"""Error responses carry a code in ``X-Kvnode-Error``, and the Python client relies on it."""

from pathlib import Path

import pytest
from yarl import URL

from kvnode import errors
from kvnode.client.failures import error_from_response
from kvnode.common.net.error_codes import ERROR_HEADER, REASON_DESCRIPTIONS, ErrorCode
from scripts.route_docs import lines
from tests.support.http.wire import Kv
from tests.support.replicas import ObservedReplica

HEADER = ERROR_HEADER.lower()


@pytest.mark.parametrize("root", ["/v1/kv/", "/kv/"])
@pytest.mark.parametrize(
    ("error", "of_write", "of_read"),
    [
        (errors.NoLeader(), "no_leader", "no_leader"),
        (errors.Overloaded(), "overloaded", "overloaded"),
        (errors.LimitExceeded(), "overloaded", "overloaded"),
        (errors.DiskNearlyFull(), "unavailable", "unavailable"),
        (errors.PermissionDenied(), "permission_denied", "permission_denied"),
        (errors.ValueTooLarge(), "too_large", "too_large"),
        (errors.LevelTooLow(), "conflict", "conflict"),
        (errors.Timeout(took_effect="no"), "unavailable", "unavailable"),
        (errors.Timeout(), "outcome_unknown", "unavailable"),
        (errors.LeadershipLost(), "outcome_unknown", "unavailable"),
        (errors.DiskFailed(), "outcome_unknown", "unavailable"),
        (errors.KvnodeError(), "outcome_unknown", "internal"),
    ],
)
async def test_code_shows_whether_a_write_may_have_taken_effect(
    kv: Kv,
    replica: ObservedReplica,
    root: str,
    error: errors.KvnodeError,
    of_write: str,
    of_read: str,
) -> None:
    replica.write_error = replica.read_error = error
    assert (await kv.wire("PUT", root + "a", b"1")).headers[HEADER] == of_write
    assert (await kv.wire("GET", root + "a")).headers[HEADER] == of_read


@pytest.mark.parametrize(
    ("method", "path", "status", "code"),
    [
        ("GET", "/v1/kv/{}missing", 404, "not_found"),
        ("GET", "/no/such/route", 404, "not_found"),
        ("GET", "/v1/kv/%zz", 400, "invalid_request"),
        ("GET", "/v1/kv/a?dc=other", 500, "invalid_request"),
        ("DELETE", "/v1/status/leader", 405, "invalid_request"),
        ("PUT", "/kv/{}a?cas=7", 409, "conflict"),
    ],
)
async def test_rejected_request_has_a_code(
    kv: Kv, method: str, path: str, status: int, code: str
) -> None:
    response = await kv.wire(method, path.format(kv.prefix))
    assert (response.status, response.headers[HEADER]) == (status, code)


async def test_successful_response_has_no_code(kv: Kv) -> None:
    assert HEADER not in (await kv.put("a", "1")).headers
    assert HEADER not in (await kv.get("a")).headers


def test_manual_lists_every_code() -> None:
    page = "\n".join(lines())
    assert [code for code in ErrorCode if f"| `{code}` |" not in page] == []


def test_manual_lists_every_reason() -> None:
    page = "\n".join(lines())
    client_page = (Path(__file__).parents[3] / "docs/reference/python.md").read_text()
    for reason in errors.Reason:
        if reason in REASON_DESCRIPTIONS:
            assert f"| `{reason}` |" in page
        else:
            assert f"`{reason.name}`" in client_page


@pytest.mark.parametrize(
    ("code", "message", "expected", "took_effect"),
    [
        ("no_leader", "reworded", errors.NoLeader, "no"),
        ("overloaded", "reworded", errors.Overloaded, "no"),
        ("unavailable", "reworded", errors.NotNow, "no"),
        ("invalid_request", 'bad name "No cluster leader"', errors.BadRequest, None),
        ("outcome_unknown", "No cluster leader; some keys were written", errors.NotNow, "unknown"),
        ("added_later", "reworded", errors.NotNow, "unknown"),
        (None, "No cluster leader", errors.NoLeader, "no"),
    ],
)
def test_client_prefers_the_code_to_the_message(
    code: str | None, message: str, expected: type[Exception], took_effect: str | None
) -> None:
    headers = {"X-Kvnode-Node": "n1"} | ({ERROR_HEADER: code} if code else {})
    error = error_from_response(URL("http://127.0.0.1/v1/kv/a"), 500, headers, message.encode())
    assert (type(error), getattr(error, "took_effect", None)) == (expected, took_effect)
