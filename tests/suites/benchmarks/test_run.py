"""The options select the cells, and a failing system does not end the run."""

import pytest

from benchmarks.loads import LOADS, SINGLE_LOADS
from benchmarks.processes import HarnessError
from benchmarks.run import benchmark, parse_options
from benchmarks.systems import Etcd


def test_default_run_leads_with_the_mix_and_has_every_load():
    cells = parse_options([]).cells
    assert cells[0].load == "mix"
    assert {cell.load for cell in cells if cell.suite == "secure"} == set(SINGLE_LOADS)
    assert {cell.load for cell in cells if cell.suite != "secure"} == set(LOADS)


@pytest.mark.parametrize(
    "argv",
    [["--systems", "redis"], ["--rounds", "0"], ["--only", ""], ["--suites=keys", "--only=renew"]],
    ids=str,
)
def test_invalid_options_are_rejected(argv, capsys):
    with pytest.raises(SystemExit) as caught:
        parse_options(argv)
    assert caught.value.code == 2
    assert "error" in capsys.readouterr().err


def test_system_that_fails_to_start_is_reported_and_skipped(tmp_path, monkeypatch):
    def start(_cluster):
        raise HarnessError("no disk")

    monkeypatch.setattr(Etcd, "start", start)
    options = parse_options(["--data-dir", str(tmp_path)])
    assert list(benchmark(options, ["etcd"])) == ["etcd did not start: no disk"]
