"""Tests of the scale benchmark's requests and tables, without a cluster."""

import json
from dataclasses import asdict, replace

from benchmarks.scale import Step, show, transactions


def test_every_key_is_written_once() -> None:
    bodies = [request.partition(b"\r\n\r\n")[2] for request in transactions(130, 10)]
    keys = [each["KV"]["Key"] for body in bodies for each in json.loads(body)]
    assert keys == [f"big/{number:08}" for number in range(130)]


def test_the_tables_have_a_row_for_each_number_of_keys_and_each_step() -> None:
    step = Step("restore it", 0.5, {"live": 1, "write": 2, "read": 3, "sync": 4}, 80, long_turns=7)
    found = {"keys": 1000, "put_us": 200.0, "get_us": 50.0, "memory_mib": 70, "restart_s": 1.5}
    found |= {"put_ratio": 1.1, "get_ratio": 0.9}
    table = show([found | {"steps": [asdict(step), asdict(replace(step, error="cut off"))]}])
    assert "| 1,000 | 200.0 | 1.1 | 50.0 | 0.9 | 70 | 1.5 |" in table
    assert "| 1,000 | restore it | 0.5 | 1 | 2 | 3 | 4 | 80 | 0 | 0 | 7 |" in table
    assert "| 1,000 | restore it | failed after 0.5 | 1 |" in table
