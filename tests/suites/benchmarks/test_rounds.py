"""A put load is valid only if its writes can be read back."""

import pytest

from benchmarks.loads import KEYS, value
from benchmarks.processes import HarnessError
from benchmarks.rounds import verify_written


def test_acknowledged_writes_must_have_changed_their_keys():
    values = [value(number, 2 if number < 500 else 1) for number in range(600)]
    verify_written(values, 2, acknowledged=500, in_flight=32)
    with pytest.raises(HarnessError, match="501 writes were acknowledged, but 500 keys changed"):
        verify_written(values, 2, acknowledged=501, in_flight=32)


def test_writes_may_outnumber_the_keys():
    verify_written([value(0, 2)] * KEYS, 2, acknowledged=5 * KEYS, in_flight=32)
