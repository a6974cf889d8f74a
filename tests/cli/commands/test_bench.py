"""``kvnode bench`` against a node."""

from __future__ import annotations

import json

import pytest

from kvnode.bench.plan import Operation
from kvnode.cli.commands.bench import parse_mix
from kvnode.errors import BadRequest
from tests.cli.conftest import Run

pytestmark = pytest.mark.usefixtures("counted_bench")


@pytest.mark.slow
def test_short_run_reports_results_and_deletes_its_keys(run: Run) -> None:
    """The JSON result goes to stdout and the progress to stderr."""
    done = run(
        "bench", "-d", "1.2", "-c", "4", "--keys", "20", "--mix", "put,get=3,stale,list,delete",
        "--verify", "--seed=1", "-o", "json",
    )  # fmt: skip
    assert done.exit_code == 0, done.stderr
    document = json.loads(done.stdout)
    assert document["verified"] == {"keys": 20, "lost": []}
    assert document["nodes"].keys() == {"solo"}
    for figures in document["operations"].values():
        assert figures["answered"] > 0
        assert figures["refused"] == figures["failed"] == figures["unknown"] == 0
        assert 0 < figures["latency_ms"]["p50"] <= figures["latency_ms"]["max"]
    assert "/s" in done.stderr
    assert run("kv", "list").stdout == ""


@pytest.mark.slow
def test_only_keys_of_a_benchmark_are_changed(run: Run) -> None:
    run("kv", "import", "shop/db=x", "shop/00000000/a=y", "shop/00000002=z")
    before = run("kv", "export").stdout
    words = ("bench", "--prefix=shop/", "-d", "0.05", "-c", "2")
    assert run(*words, "--keys=2", "--keep").exit_code == 0
    assert run(*words, "--keys=2").exit_code == 0
    rejected = run(*words, "--keys=3")
    assert (rejected.exit_code, "overwrite shop/00000002" in rejected.stderr) == (2, True)
    assert run("kv", "export").stdout == before


@pytest.mark.slow
def test_default_output_is_a_table(run: Run) -> None:
    done = run("bench", "-d", "0.3", "-c", "2", "--keys", "2", "-q")
    assert done.exit_code == 0, done.stderr
    assert done.stdout.split()[:2] == ["operation", "answered"]
    assert "responses in" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong", [["--mix", "put=x"], ["--mix", "fly"], ["--mix", ""], ["--value-bytes", "1"]]
)
def test_invalid_option_exits_with_2(run: Run, wrong: list[str]) -> None:
    done = run("bench", *wrong)
    assert done.exit_code == 2
    assert done.stderr.startswith("kvnode: ")


def test_mix_is_parsed_with_default_weight_1() -> None:
    assert parse_mix("put=20, get") == {Operation.PUT: 20, Operation.GET: 1}
    with pytest.raises(BadRequest, match="stale"):
        parse_mix("put=,get")
