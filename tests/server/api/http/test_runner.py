"""The response to a write can be built over several event-loop iterations."""

import asyncio
from collections.abc import Callable

import aiohttp

from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http import HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Write
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.results import Result
from tests.support.http.runners import runner_for
from tests.support.replicas import ObservedReplica


async def write(end: Callable[[], Response]) -> tuple[list[Response], list[int]]:
    """Build a write's response in five steps. Return the responses and the iteration of each step."""
    settings = HttpSettings(node_name="n", list_budget_s=0.0)
    runner = runner_for(ObservedReplica(), settings)
    sent: list[Response] = []
    iterations: list[int] = []
    iteration = 0

    def respond(_result: Result) -> Steps[Response]:
        for _ in range(5):
            iterations.append(iteration)
            yield
        return end()

    runner.start(Write(KvSet(b"k", b""), respond), sent.append)
    while iteration < 20:
        await asyncio.sleep(0)
        iteration += 1
    return sent, iterations


async def test_large_response_is_built_in_steps_and_sent_once() -> None:
    response = Response(200)
    sent, iterations = await write(lambda: response)
    assert sent == [response]
    assert [number - iterations[0] for number in iterations] == [0, 0, 1, 2, 3]


async def test_exception_in_a_step_becomes_an_error_response() -> None:
    def fail() -> Response:
        raise ApiError(500, "it cannot be told")

    sent, _ = await write(fail)
    assert [(each.status, each.body) for each in sent] == [(500, b"it cannot be told")]


async def test_committed_write_whose_response_does_not_fit_is_not_reported_as_failed(start) -> None:
    """The response buffer is full, but "try again" would make the client write twice (RC-58)."""
    node = await start()
    admission_control = node.server.admission_control
    admission_control.response_bytes = admission_control.bytes_max
    operations = [{"KV": {"Verb": "set", "Key": f"{n:0400}", "Value": "MQ=="}} for n in range(30)]
    url = f"http://127.0.0.1:{node.server.port}/v1/txn"
    session = aiohttp.ClientSession(skip_auto_headers=["Accept-Encoding"])
    async with session, session.put(url, json=operations) as response:
        assert (response.status, response.headers["X-Kvnode-Error"]) == (500, "outcome_unknown")
        assert "Retry-After" not in response.headers
    admission_control.response_bytes = 0
