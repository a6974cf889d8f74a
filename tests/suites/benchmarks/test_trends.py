"""The verdicts of an endurance run, on synthetic recordings of 90 minutes."""

from collections.abc import Callable
from random import Random
from xml.etree import ElementTree

import pytest

from benchmarks import soak
from benchmarks.trend_plot import plot
from benchmarks.trends import LATENCY, QUANTITIES, Event, Outcome, Recording, Sample, assess

MEMORY, DESCRIPTORS, VOLUME, _ = KEYS = [quantity.key for quantity in QUANTITIES]
Shape = Callable[[float], float]
LEVEL: dict[str, Shape] = {
    "constant": lambda minute: 100,
    "cache that fills": lambda minute: 100 + 5 * min(minute, 40),
    "compactions": lambda minute: 100 + 10 * (minute % 5),
    "one spike": lambda minute: 5000 if 80 < minute < 83 else 100,
    "falling": lambda minute: 200 - minute,
}
GROWING: dict[str, Shape] = {
    "leak": lambda minute: 100 + 2 * minute,
    "leak with each fault": lambda minute: 100 + 6 * (minute // 3),
    "leak beneath compactions": lambda minute: 100 + 3 * minute + 10 * (minute % 5),
    "late step": lambda minute: 100 if minute < 70 else 200,
}


def record(key: str, shape: Shape, minutes: int = 90) -> Recording:
    """Give one quantity of one server a shape with noise. All other values are constant."""
    rng = Random(1)
    recording = Recording()
    for number in range(6 * minutes + 1):
        values = {name: [90.0] * 3 for name in KEYS}
        values[key][0] = shape(number / 6) * rng.uniform(0.97, 1.03)
        recording.samples.append(Sample(number / 6, values, [1, 2, 3]))
    return recording


def failures(recording: Recording) -> dict[str, Outcome]:
    outcomes = {verdict.quantity.key: verdict.outcome for verdict in assess(recording)}
    return {key: outcome for key, outcome in outcomes.items() if outcome is not Outcome.LEVEL}


@pytest.mark.parametrize("shape", LEVEL)
def test_bounded_series_levels_off(shape):
    for key in KEYS:
        assert not failures(record(key, LEVEL[shape]))


@pytest.mark.parametrize("shape", GROWING)
def test_growth_on_one_server_fails_only_its_quantity(shape):
    for key in KEYS:
        assert failures(record(key, GROWING[shape])) == {key: Outcome.GROWS}


def test_memory_that_grows_by_15_percent_per_hour_fails():
    assert failures(record(MEMORY, lambda minute: 100 + minute / 4)) == {MEMORY: Outcome.GROWS}


def test_clients_that_move_to_one_server_are_not_a_leak():
    recording = record(DESCRIPTORS, LEVEL["constant"])
    for sample in recording.samples[360:]:
        sample.values[DESCRIPTORS] = [160, 60, 60]
    assert not failures(recording)


def test_samples_during_a_fault_do_not_count():
    recording = record(VOLUME, lambda minute: 200 if 61 < minute < 85 else 100)
    assert failures(recording) == {VOLUME: Outcome.GROWS}
    recording.events.append(Event("fault", 61, 85))
    assert not failures(recording)


def test_sample_that_covers_the_end_of_a_fault_is_not_at_rest():
    recording = record(LATENCY, LEVEL["constant"], minutes=1)
    recording.events.append(Event("fault", 0.2, 0.4))
    assert [round(60 * sample.minute) for sample in recording.at_rest()] == [10, 40, 50, 60]


@pytest.mark.parametrize(
    ("minute", "boots", "unknown"),
    [(60, [2, 3, 4], [MEMORY, DESCRIPTORS]), (60, [2, 3, 3], []), (5, [2, 3, 4], [])],
)
def test_verdict_needs_a_server_that_has_run_since_the_warm_up(minute, boots, unknown):
    recording = record(MEMORY, LEVEL["constant"])
    for sample in recording.samples[6 * minute :]:
        sample.boots[:] = boots
    assert failures(recording) == dict.fromkeys(unknown, Outcome.RESTARTED)


@pytest.mark.parametrize("minutes", [0, 4])
def test_short_run_has_a_plot_but_no_verdict(minutes):
    recording = record(MEMORY, LEVEL["constant"], minutes)
    assert failures(recording) == dict.fromkeys(KEYS, Outcome.TOO_SHORT)
    assert Outcome.TOO_SHORT in ElementTree.fromstring(plot(recording)).itertext()


@pytest.mark.parametrize(
    ("shape", "flags", "code"),
    [("constant", ["--check-trends"], 0), ("leak", ["--check-trends"], 1), ("leak", [], 0)],
)
def test_growth_fails_the_run_on_request(shape, flags, code, tmp_path, monkeypatch, capsys):
    async def run(_options, _directory, _timing, recording):
        recording.samples = record(MEMORY, (LEVEL | GROWING)[shape]).samples

    monkeypatch.setattr(soak, "soak", run)
    monkeypatch.setattr(soak, "lacks_hosting", str)
    assert soak.main([f"--data-dir={tmp_path}", *flags]) == code
    output = capsys.readouterr().out
    assert output.count("| grows |") == code
    assert ("Not checked:" in output) == bool(flags)
    assert {file.name for file in tmp_path.glob("*/*")} == {"plot.svg", "samples.json"}
