"""``benchmarks/soak.py`` completes a round on small volumes."""

import json

import pytest

from benchmarks import soak
from benchmarks.trends import QUANTITIES
from kvnode import __version__
from tests.suites.lived_in.hosting import SERVERS
from tests.suites.lived_in.real import PATIENT, lacks_hosting
from tests.support.released import PREVIOUS

WHY = lacks_hosting()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]

ONE_ROUND = ["--minutes=0", "--faults=no-network", "--volume-mib=256"]


@pytest.mark.gate
def test_script_completes_a_round(tmp_path, capsys):
    assert soak.main([*ONE_ROUND, f"--data-dir={tmp_path}"], PATIENT) == 0
    assert "| no-network leader |" in capsys.readouterr().out
    assert list(tmp_path.glob("*/plot.svg"))


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_script_upgrades_and_rotates(tmp_path, capsys):
    events = [f"--upgrade-from={PREVIOUS}", "--rotate"]
    assert soak.main([*ONE_ROUND, *events, f"--data-dir={tmp_path}"], PATIENT) == 0
    titles = [row.split(" | ")[1] for row in capsys.readouterr().out.splitlines()[2:]]
    assert titles == [f"upgrade from {PREVIOUS}", "rotation", "no-network leader"]
    (directory,) = tmp_path.iterdir()
    for server in SERVERS:
        log = (directory / f"machine-{server + 1}/log").read_text().splitlines()
        starts = [json.loads(line) for line in log if '"node_started"' in line]
        assert starts[0]["version"].startswith(PREVIOUS)
        assert starts[1]["version"] == __version__
    last = json.loads((directory / "samples.json").read_text())["samples"][-1]
    assert {quantity.key for quantity in QUANTITIES} <= set(last["values"])
