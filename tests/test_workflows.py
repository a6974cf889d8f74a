"""The workflows provide the programs that the tests need."""

import pytest
import yaml

from tests.support.procedures import ROOT


@pytest.mark.parametrize(("workflow", "job"), [("ci", "test"), ("release-check", "part")])
def test_job_has_the_required_node_js(workflow: str, job: str) -> None:
    jobs = yaml.safe_load((ROOT / f".github/workflows/{workflow}.yaml").read_text())["jobs"]
    (setup,) = (step for step in jobs[job]["steps"] if "/setup-node@" in step.get("uses", ""))
    assert setup["with"]["node-version"] >= 26
