"""Commands that send many requests."""

import asyncio
from unittest import mock

import pytest

from kvnode.cli.concurrency import CONCURRENCY, map_concurrently
from kvnode.client import SyncKvnodeClient
from kvnode.client.network import plain
from tests.cli.shared_nodes import Run


async def test_results_keep_the_order_of_the_items() -> None:
    async def double(number: int) -> int:
        for _ in range(40 - number):
            await asyncio.sleep(0)
        return 2 * number

    assert await map_concurrently(double, range(40)) == list(range(0, 80, 2))


async def test_error_lets_the_running_calls_finish_and_starts_no_more() -> None:
    finished = []

    async def call(number: int) -> None:
        await asyncio.sleep(0)
        if number == 0:
            raise ValueError("the first")
        await asyncio.sleep(0)
        finished.append(number)

    with pytest.raises(ValueError, match="the first"):
        await map_concurrently(call, range(100))
    assert finished == list(range(1, CONCURRENCY))


def test_sessions_are_destroyed_over_a_few_connections(run: Run, cluster_of_one: str) -> None:
    with SyncKvnodeClient(cluster_of_one) as kv:
        for _ in range(5 * CONCURRENCY):
            kv.request("PUT", "/v1/session/create")
        with mock.patch.object(plain, "connect", wraps=plain.connect) as connect:
            assert run("session", "destroy", "--all").exit_code == 0
        assert not kv.sessions()
    assert connect.call_count == CONCURRENCY + 1  # the last one checks for hidden sessions
