"""Divides the cases of a test between CI, ``make soak`` and the release gate."""

from typing import Any

import pytest


def soak(*values: Any) -> list[Any]:
    """Return parameter values that only ``make soak`` uses."""
    return [pytest.param(value, marks=pytest.mark.soak) for value in values]


def gate(*values: Any) -> list[Any]:
    """Return parameter values that the release gate uses, but not CI."""
    return [pytest.param(value, marks=pytest.mark.gate) for value in values]


def sized(name: str, regular: int, large: int) -> pytest.MarkDecorator:
    """Parametrize a test by its amount of work. Only ``make soak`` runs the large size."""
    marks = [pytest.mark.soak, pytest.mark.timeout(3600)]
    return pytest.mark.parametrize(name, [regular, pytest.param(large, marks=marks)])


def mark_tests_outside_ci(items: list[pytest.Item]) -> None:
    """Mark the cases that the release gate runs instead of CI.

    The first case of a function that has only ``soak`` cases gets ``soak_sample``, and the cases beyond a
    function's ``ci_cases`` get ``gate``. The tests that need Kubernetes or the ecosystem are collected only
    by their own targets.
    """
    functions: dict[str, list[pytest.Item]] = {}
    for item in items:
        functions.setdefault(item.nodeid.partition("[")[0], []).append(item)
    for cases in functions.values():
        if all(case.get_closest_marker("soak") for case in cases):
            cases[0].add_marker(pytest.mark.soak_sample)
        elif limit := cases[0].get_closest_marker("ci_cases"):
            _keep_in_ci(cases, *limit.args)


def _keep_in_ci(cases: list[pytest.Item], count: int) -> None:
    """Keep ``count`` evenly spaced cases, starting with the first, and move the others to the gate."""
    in_ci = [case for case in cases if not any(map(case.get_closest_marker, ("soak", "gate")))]
    kept = {number * len(in_ci) // count for number in range(count)}
    for number, case in enumerate(in_ci):
        if number not in kept:
            case.add_marker(pytest.mark.gate)
