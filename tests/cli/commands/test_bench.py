"""``kvnode bench`` against a node."""

import asyncio
import json
import signal
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock
from urllib.request import Request, urlopen

import pytest
from yarl import URL

from kvnode import __version__
from kvnode.cli.bench.load import BenchmarkRun
from kvnode.cli.bench.plan import Operation
from kvnode.cli.bench.results import Results
from kvnode.cli.commands.bench import parse_mix
from kvnode.client import SyncKvnodeClient
from kvnode.errors import BadRequest
from tests.cli.shared_nodes import Run
from tests.support.fake_store import plan
from tests.support.processes import Agent
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.usefixtures("counted_bench")


@pytest.mark.slow
def test_short_run_reports_results_and_deletes_its_keys(run: Run) -> None:
    """The JSON result goes to stdout and the progress to stderr."""
    done = run(
        "bench", "-d", "1.2", "-c", "4", "--keys", "20", "--mix", ",".join(op.value for op in Operation),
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
    assert "kvnode-bench" not in run("catalog", "nodes").stdout + run("session", "list").stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keep", "number"),
    [
        (False, signal.SIGINT),
        (True, signal.SIGINT),
        (False, signal.SIGTERM),
        (False, signal.SIGHUP),
    ],
)
def test_signal_prints_the_results_so_far(
    run: Run,
    monkeypatch: pytest.MonkeyPatch,
    keep: bool,
    number: int,
    request: pytest.FixtureRequest,
) -> None:
    previous = signal.signal(number, signal.default_int_handler)  # nohup would have ignored it
    request.addfinalizer(lambda: signal.signal(number, previous))
    note = Results.note

    def interrupt_at_the_tenth(results: Results, *arguments: Any) -> None:
        note(results, *arguments)
        if results.answered == 10:
            signal.raise_signal(number)

    monkeypatch.setattr(Results, "note", interrupt_at_the_tenth)
    done = run("bench", "-d", "1h", "-c", "1", "--keys", "2", "-o", "json", *["--keep"] * keep)
    assert done.exit_code == 128 + number, done.stderr
    document = json.loads(done.stdout)
    assert document["interrupted"]
    assert document["requests"] >= 10
    assert run("kv", "list").stdout.count("kvnode-bench/") == 2 * keep


@pytest.mark.slow
def test_saved_runs_are_compared(run: Run, tmp_path: Path) -> None:
    """The first file has only the fields of 0.3.0, in the encoding of PowerShell's redirection."""
    page, first, second = tmp_path / "report.html", tmp_path / "a.json", tmp_path / "b.json"
    done = run("bench", "-d", "0.1", "-c", "2", "--keys", "2", "-o", "json", "--html", str(page))
    assert "Throughput" in page.read_text()
    assert "<h2>Not verified: the run had no --verify.</h2>" in page.read_text()
    document = json.loads(done.stdout)
    second.write_text(json.dumps(document | {"per_second": 150, "failures": {"500 <script>": 1}}))
    for name in ("series", "unsent", "interrupted", "date", "server", "leader_changes_s"):
        del document[name]
    for name in ("rounds", "generator", "all_latency_ms", "thresholds", "verdicts"):
        del document[name]
    for figures in document["operations"].values():
        del figures["histogram"], figures["all_latency_ms"]
    document["settings"]["connections"] = 1
    first.write_text(json.dumps(document | {"per_second": 100}), encoding="utf-16")
    done = run("bench-report", str(first), str(second), "--html", str(page))
    assert done.stdout.splitlines()[1].split() == ["total", "per", "second", "100", "150", "+50.0%"]
    assert "differ in connections: 1 and 2" in done.stderr
    assert "500 &lt;script&gt;" in page.read_text()
    assert (done.exit_code, "may be noise" in done.stderr) == (0, True)
    assert run("bench-report", str(first), str(second), "--fail-if-slower").exit_code == 1


@pytest.mark.slow
def test_run_is_not_slower_than_itself(run: Run, tmp_path: Path) -> None:
    done = run("bench", "-d", "0.3", "--rounds=5", "-c", "1", "--keys", "2", "-o", "json")
    document = json.loads(done.stdout)
    del document["generator"]  # it is a limit whenever the machine is busy
    saved = tmp_path / "run.json"
    saved.write_text(json.dumps(document))
    done = run("bench-report", str(saved), str(saved), "--fail-if-slower")
    assert (done.exit_code, "No clear difference." in done.stderr) == (0, True)


@pytest.mark.slow
def test_report_begins_with_the_verification(run: Run, tmp_path: Path) -> None:
    page, saved = tmp_path / "report.html", tmp_path / "a.json"
    document = json.loads(run("bench", "-d", "0.3", "-c", "2", "--keys", "2", "-o", "json").stdout)
    assert (document["server"], document["leader_changes_s"]) == (f"kvnode {__version__}", [])
    for verified, headline in (
        ({"keys": 2, "lost": []}, '"passed"><h2>Verification passed'),
        ({"keys": 2, "lost": [{}]}, '"failed"><h2>Verification failed: 1 of 2 keys'),
        ({"keys": 0, "lost": []}, '"unknown"><h2>Not verified: the keys could not be read back'),
    ):
        saved.write_text(json.dumps(document | {"verified": verified, "leader_changes_s": [0.1]}))
        done = run("bench-report", str(saved), "--html", str(page))
        assert done.exit_code == 0
        assert done.stderr.count("a.json: 1 keys lost an acknowledged write") == len(
            verified["lost"]
        )
        assert headline in page.read_text()
        assert page.read_text().count("lost an acknowledged") == len(verified["lost"])
    for text in (document["server"], document["date"][:10], ">new leader<", "<tr><td>get</td>"):
        assert text in page.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("content", ["", "[]", "{}", '{"operations": 1}', "operation  answered"])
def test_file_that_is_not_a_saved_run_is_rejected(run: Run, tmp_path: Path, content: str) -> None:
    (tmp_path / "a.json").write_text(content)
    done = run("bench-report", str(tmp_path / "a.json"))
    assert (done.exit_code, "a.json is not the output of" in done.stderr) == (2, True)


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
    assert "#" * 40 in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong",
    [
        ["--mix", "put=x"],
        ["--mix", "fly"],
        ["--mix", ""],
        ["--value-bytes", "1"],
        ["--find-capacity"],
        ["--max-rate=5"],
        ["--processes=3", "--connections=2"],
        ["--threshold=lock.p99<1s"],
        ["--threshold=gap<1s", "--mix=get"],
        ["--html", "missing/report.html"],
    ],
)
def test_invalid_option_exits_with_2(run: Run, wrong: list[str]) -> None:
    done = run("bench", *wrong)
    assert done.exit_code == 2
    assert done.stderr.startswith("kvnode: ")


def test_mix_is_parsed_with_default_weight_1() -> None:
    assert parse_mix("put=20, get") == {Operation.PUT: 20, Operation.GET: 1}
    assert sum(parse_mix("Production").values()) == 100
    with pytest.raises(BadRequest, match="stale"):
        parse_mix("put=,get")


def test_value_above_the_limit_is_sent_once(run: Run) -> None:
    done = run("bench", "--value-bytes", "1000000", "-c", "1", "--keys", "3")
    assert done.exit_code == 1
    assert "max size: 524288 bytes. The setting is value_bytes_max. (1)" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("threshold", "code"), [("p99<60s", 0), ("p99<0.1ms", 1)])
def test_threshold_sets_the_exit_code(run: Run, threshold: str, code: int) -> None:
    done = run("bench", "-d", "0.05", "--rounds=2", "-c", "1", "--keys=1", "--threshold", threshold)
    assert done.exit_code == code, done.stderr


@pytest.mark.slow
def test_clean_removes_only_the_data_of_one_run(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BenchmarkRun, "clean", AsyncMock(return_value=[]))
    monkeypatch.setattr("kvnode.cli.commands.bench_clean.sleep", lambda _: None)
    words = ("bench", "-d", "0.1", "-c", "2", "-o", "json")
    first = json.loads(run(*words, "--keys=6", "--mix=production").stdout)["run_id"]
    second = json.loads(run(*words, "--keys=2", "--mix=renew").stdout)["run_id"]
    run("kv", "import", "kvnode-bench/00000005=real", f"kvnode-bench/copy={first}-1-vvv")
    assert run("bench-clean", first).stdout.split()[4:] == [first, "3", "1", "1"]
    assert run("bench-clean").stdout.split()[4:] == [second, "2", "1", "0"]
    assert run("bench-clean", first).exit_code == 1
    assert "found no keys" in run("bench-clean", second, "--prefix=kvnode-bench").stderr
    done = run("bench-clean", second)
    assert (done.exit_code, "warning" in done.stderr) == (0, False)
    assert run("kv", "list").stdout.count("kvnode-bench/") == 2


def test_clean_spares_a_run_that_is_still_writing(
    run: Run, cluster_of_one: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("kv", "import", "kvnode-bench/00000000=0123abcd-1-v", "kvnode-bench/00000001=0123abcd-2-v")
    client = SyncKvnodeClient(cluster_of_one)
    monkeypatch.setattr(
        "kvnode.cli.commands.bench_clean.sleep",
        lambda _: client.request("DELETE", "/v1/kv/kvnode-bench/00000001"),
    )
    with client:
        done = run("bench-clean", "0123abcd")
    assert (done.exit_code, "still writing" in done.stderr) == (1, True)
    assert "kvnode-bench/00000000" in run("kv", "list").stdout


@pytest.mark.slow
def test_keys_are_deleted_after_a_snapshot_restore(tmp_path: Path) -> None:
    with Agent("-dev", "--http-port=0", "--peer-port=0", cwd=tmp_path) as node:
        url = node.ready()
        load = BenchmarkRun(plan(URL(url), "put", value_bytes=5000))
        asyncio.run(load.fill())
        with urlopen(f"{url}/v1/snapshot", timeout=HANG_S) as saved:
            restore = Request(f"{url}/v1/snapshot", saved.read(), method="PUT")
        urlopen(restore, timeout=HANG_S).close()
        assert asyncio.run(load.clean()) == []
        with SyncKvnodeClient(url) as client:
            assert client.request("GET", "/v1/kv/kvnode-bench/?keys").status == 404


@pytest.mark.slow
def test_every_report_begins_with_the_answer(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.bench.resources._TIMEOUT_S", HANG_S)
    page = tmp_path / "report.html"
    words = ("bench", "-d", "0.1", "-c", "2", "--keys", "2", "-q")
    assert run(*words).output.startswith("Your cluster ")
    document = json.loads(run(*words, "-o", "json", "--html", str(page)).stdout)
    assert next(iter(document)) == "answer"
    assert page.read_text().split("<h2>")[1].startswith(document["answer"]["text"])
    (server,) = document["servers"]
    assert (server["name"], server["leader"], server["local"]) == ("solo", True, True)
    assert server["cpu"] is not None
    assert server["compiled"] is ("build" not in document["verdicts"])


@pytest.mark.slow
def test_current_mix_is_that_of_the_present_load(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    load = {
        "MainRequest": "GET /v1/kv/a",
        "ReadsPerSecond": 27,
        "WritesPerSecond": 3,
        "Watchers": 0,
    }
    usage = {"Addresses": [{"Nodes": [load]}], "Members": [], "Truncated": False}
    reports = iter([usage, usage | {"Addresses": []}, None])
    monkeypatch.setattr(
        "kvnode.cli.bench.terminal.preflight.cluster_usage", lambda *_, **__: next(reports)
    )
    words = ("bench", "--mix=current", "-d", "0.1", "-c", "2", "--keys", "2", "-o", "json")
    document = json.loads(run(*words).stdout)
    assert document["settings"]["mix"] == {"get": 90, "put": 10}
    assert document["answer"]["text"].startswith("Your cluster serves 30 requests/s now, and ")
    for reason in ("serves no requests", "requires a kvnode server"):
        done = run(*words)
        assert (done.exit_code, reason in done.stderr) == (2, True)
