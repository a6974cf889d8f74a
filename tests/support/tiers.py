"""Parameters for tests that ``make soak`` runs at a larger size or in more variants."""

from __future__ import annotations

from typing import Any

import pytest


def soak(*values: Any) -> list[Any]:
    """Return parameter values that only ``make soak`` uses."""
    return [pytest.param(value, marks=pytest.mark.soak) for value in values]


def sized(name: str, regular: int, large: int) -> pytest.MarkDecorator:
    """Parametrize a test by its amount of work. Only ``make soak`` runs the large size."""
    marks = [pytest.mark.soak, pytest.mark.timeout(3600)]
    return pytest.mark.parametrize(name, [regular, pytest.param(large, marks=marks)])
