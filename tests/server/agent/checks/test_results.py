"""The thresholds at which results change a check's status."""

import pytest

from kvnode.server.agent.checks.results import ProbeResult, ResultCounter
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition
from tests.server.agent.checks import targets


@pytest.mark.parametrize(
    ("thresholds", "began", "found", "became"),
    [
        ((0, 0, 0), "passing", "pcpw", "pcpw"),
        ((0, 0, 3), "passing", "pcccpccp", "p--cp--p"),
        ((0, 1, 3), "passing", "pcccp", "pwwcp"),
        ((3, 0, 0), "critical", "pcppp", "pc--p"),
        ((2, 0, 2), "critical", "cpcpp", "c---p"),
    ],
)
def test_a_status_changes_at_its_thresholds(
    thresholds: tuple[int, int, int], began: str, found: str, became: str
) -> None:
    """The thresholds are for passing, warning and critical. A dash means no status change."""
    names = {"p": "passing", "w": "warning", "c": "critical"}
    definition = CheckDefinition("http://h/")._replace(
        success_before_passing=thresholds[0],
        failures_before_warning=thresholds[1],
        failures_before_critical=thresholds[2],
    )
    counter = ResultCounter(Check("n", "c", "c", began, definition=definition))
    results = [counter.count(ProbeResult(names[letter], "")) for letter in found]
    assert [result.status[0] if result else "-" for result in results] == list(became)


@pytest.mark.parametrize(("output", "passes"), [("", True), ("connection refused", False)])
def test_failed_check_needs_its_successes_after_it_has_moved(output: str, passes: bool) -> None:
    stored = targets.check("tcp", "h:1", success_before_passing=2)._replace(output=output)
    assert (ResultCounter(stored).count(ProbeResult("passing", "")) is not None) == passes
