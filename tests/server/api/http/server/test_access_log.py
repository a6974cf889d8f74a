"""The access log and ``X-Request-Id``, on both servers."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvnode.server.api.http.server.access_log import PATH_CHARACTERS_MAX
from tests.server.api.http.server.raw_http import request, talk
from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import Start
from tests.support.waiting import until

TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
Logged = Callable[[], list[dict[str, Any]]]


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
def serve(request: pytest.FixtureRequest, start: Start) -> Start:
    return partial(start, fast_path=request.param)


@pytest.fixture
def logged() -> Iterator[Logged]:
    with capture_logs() as lines:
        yield lambda: [dict(line) for line in lines if line["event"] == "request_completed"]


async def test_line_identifies_the_request_without_secrets(serve: Start, logged: Logged) -> None:
    node = await serve(access_log="all", acl_enabled=True, acl_initial_management=MANAGEMENT)
    headers = {"X-Consul-Token": MANAGEMENT, "traceparent": TRACE.upper()}
    accessor = (await node.request("GET", "/v1/acl/token/self", "", headers)).json["AccessorID"]
    response = await node.request("PUT", "/v1/kv/db/password", "hunter2", headers)
    line = logged()[-1]
    assert line.pop("seconds") >= 0
    assert line == {
        "event": "request_completed", "log_level": "info", "client": "127.0.0.1", "method": "PUT",
        "route": "/v1/kv/", "path": "/v1/kv/db/password", "status": 200, "bytes": 4,
        "accessor": accessor, "request_id": response.headers["x-request-id"], "traceparent": TRACE,
    }  # fmt: skip
    await node.request("GET", f"/v1/kv/db/password?raw&token={MANAGEMENT}")
    assert logged()[-1]["accessor"] == accessor
    for path in ("/v1/acl/info/", "/v1/acl/token/", "/v1/session/info/", "/"):
        await node.request("GET", path + MANAGEMENT, "", {"Authorization": "Bearer mistyped"})
    assert len(logged()) == 7
    for secret in (MANAGEMENT, "hunter2", "mistyped"):
        assert secret not in repr(logged())


async def test_accessor_that_is_also_the_secret_is_not_logged(serve: Start, logged: Logged) -> None:
    node = await serve(access_log="all", acl_enabled=True, acl_initial_management=MANAGEMENT)
    secret = "44444444-4444-4444-8444-444444444444"
    body = f'{{"AccessorID": "{secret}", "SecretID": "{secret}"}}'
    await node.request("PUT", "/v1/acl/token", body, {"X-Consul-Token": MANAGEMENT})
    await node.request("GET", "/v1/acl/token/self", "", {"X-Consul-Token": secret})
    assert [line["status"] for line in logged()] == [200, 200]
    assert secret not in repr(logged())


async def test_fields_from_the_client_are_limited(serve: Start, logged: Logged) -> None:
    node = await serve(access_log="all")
    for bad in ("x" * 129, "é", "a\tb"):
        headers = {"X-Request-Id": bad, "traceparent": TRACE + "0"}
        response = await node.request("GET", "/v1/kv/é" + "k" * 300, "", headers)
        line = logged()[-1]
        assert line["request_id"] == response.headers["x-request-id"] != bad
        assert line["path"] == ("/v1/kv/é" + "k" * 300)[:PATH_CHARACTERS_MAX]
        assert "traceparent" not in line


async def test_request_id_is_returned_with_the_log_off(serve: Start, logged: Logged) -> None:
    node = await serve()
    for path in ("/v1/kv/a", "/v1/snapshot", "/missing"):
        response = await node.request("GET", path, "", {"x-request-id": "job-7"})
        assert response.headers["x-request-id"] == "job-7"
        assert "x-request-id" not in (await node.request("GET", path)).headers
    assert logged() == []


async def test_errors_mode_skips_successes_and_missing_keys(serve: Start, logged: Logged) -> None:
    node = await serve(access_log="errors")
    for path in ("/v1/status/leader", "/v1/kv/a", "/v1/kv/a?wait=soon"):
        await node.request("GET", path)
    await talk(node, b"GET /v1/kv/a HTTP/1.1\r\n\r\n")
    assert [(line["route"], line["status"], line.get("error")) for line in logged()] == [
        ("/v1/kv/", 400, "invalid_request"),
        ("rejected", 400, None),
    ]


@pytest.mark.parametrize(("target", "status"), [("/v1/kv/a?index=1", 499), ("/v1/watch/", 200)])
async def test_abandoned_request_is_logged_once(
    serve: Start, logged: Logged, short_linger: None, target: str, status: int
) -> None:
    node = await serve(access_log="all")
    admission = node.server.admission_control
    _, writer = await node.connect()
    writer.write(request("GET", target))
    await until(lambda: admission.parked + admission.streams == 1)
    writer.close()
    await until(lambda: admission.parked + admission.streams + admission.requests == 0)
    assert [(line["client"], line["status"]) for line in logged()] == [("127.0.0.1", status)]
