"""Command-line options of the chart and manifest tests."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite-golden",
        action="store_true",
        help="regenerate tests/suites/deployment/golden from the chart; review the diff before committing",
    )
