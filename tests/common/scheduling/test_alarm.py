"""An alarm calls its function at the earliest requested time, and otherwise sleeps."""

import asyncio
from math import inf

import pytest

from kvnode.common.scheduling.alarm import Alarm

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_only_the_earliest_request_causes_a_call():
    clock = asyncio.get_running_loop().time
    began, calls = clock(), []
    alarm = Alarm(lambda: calls.append(round((clock() - began) / 100)))
    for delay_s in (300, 100, 200, inf):
        alarm.request(began + delay_s)
    await asyncio.sleep(400)
    alarm.request(began + 500)
    await asyncio.sleep(400)
    assert calls == [1, 5]


async def test_closed_alarm_makes_no_call():
    now, calls = asyncio.get_running_loop().time(), []
    alarm = Alarm(lambda: calls.append(None))
    alarm.request(now + 2)
    alarm.close()
    alarm.request(now + 1)
    await asyncio.sleep(3)
    assert not calls
