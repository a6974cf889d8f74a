"""Fixtures for loopback nodes that are closed after each test."""

from collections.abc import AsyncIterator
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.transports import PATIENT, Net, RecordingDriver, make_hello, request_peer
from tests.support.waiting import HANG_S, until


@pytest.fixture
async def net(virtual_time: None) -> AsyncIterator[Net]:
    """Provide a ``Net`` and close all its nodes after the test."""
    network = Net()
    yield network
    for node in network.nodes:
        await node.close()


@pytest.fixture
def net_tools() -> Any:
    """Provide the helpers without an event loop, for tests that run their own."""
    return SimpleNamespace(
        hello=make_hello,
        until=until,
        request=partial(request_peer, timeout_s=HANG_S),
        settings=PATIENT,
        Recorder=RecordingDriver,
    )
