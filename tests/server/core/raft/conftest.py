"""Command-line options for the golden scripts."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite-scripts",
        action="store_true",
        help="write the actual output into tests/server/core/raft/scripts/*.txt",
    )
