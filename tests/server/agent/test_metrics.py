"""The reference page lists every metric that a node exports."""

import re

import pytest

from scripts import metrics_docs
from tests.support.ports import free_ports


@pytest.mark.integration
def test_metrics_page_is_current():
    current = metrics_docs.page(metrics_docs.scrape(*free_ports(2)))
    assert metrics_docs.PAGE.read_text() == current, "run make docs"


def test_every_released_metric_is_documented():
    released = re.findall(
        r"^(kvnode_\w+) (?:gauge|counter|histogram)$",
        metrics_docs.INTERFACE.read_text(),
        re.MULTILINE,
    )
    documented = re.findall(r"^\| `(\w+)`", metrics_docs.PAGE.read_text(), re.MULTILINE)
    assert released
    assert set(released) - set(documented) == set()
