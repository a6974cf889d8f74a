"""``kvnode bench`` as a process."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request

import pytest

from kvnode.bench.plan import Operation
from kvnode.cli.commands.bench import parse_mix
from kvnode.errors import BadRequest


def bench(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "kvnode", "bench", *words],
        capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip


@pytest.mark.integration
def test_short_run_reports_results_and_deletes_its_keys(cluster_of_one: str) -> None:
    """The JSON result goes to stdout and the progress to stderr."""
    done = bench(
        "-d", "1.2", "-c", "4", "--keys", "20", "--mix", "put,get=3,stale,list,delete",
        "--verify", "-o", "json", "--http-addr", cluster_of_one,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    document = json.loads(done.stdout)
    assert document["verified"] == {"keys": 20, "lost": []}
    assert document["nodes"].keys() == {"solo"}
    for figures in document["operations"].values():
        assert figures["answered"] > 0
        assert figures["refused"] == figures["failed"] == figures["unknown"] == 0
        assert 0 < figures["latency_ms"]["p50"] <= figures["latency_ms"]["max"]
    assert "/s" in done.stderr
    with urllib.request.urlopen(f"{cluster_of_one}/v1/kv/?keys", timeout=5) as response:
        assert not [key for key in json.load(response) if key.startswith("kvnode-bench/")]


@pytest.mark.integration
def test_default_output_is_a_table(cluster_of_one: str) -> None:
    done = bench("-d", "0.3", "-c", "2", "--keys", "2", "-q", "--http-addr", cluster_of_one)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split()[:2] == ["operation", "answered"]
    assert "responses in" in done.stderr


@pytest.mark.integration
@pytest.mark.parametrize(
    "wrong", [["--mix", "put=x"], ["--mix", "fly"], ["--mix", ""], ["--value-bytes", "1"]]
)
def test_invalid_option_exits_with_2(wrong: list[str]) -> None:
    done = bench(*wrong)
    assert done.returncode == 2
    assert done.stderr.startswith("kvnode: ")


def test_mix_is_parsed_with_default_weight_1() -> None:
    assert parse_mix("put=20, get") == {Operation.PUT: 20, Operation.GET: 1}
    with pytest.raises(BadRequest, match="stale"):
        parse_mix("put=,get")
