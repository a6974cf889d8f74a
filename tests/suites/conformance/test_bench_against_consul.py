"""``kvnode bench`` measures a real Consul server."""

import json
import subprocess
import sys

import pytest

from tests.support.consul import running_consul
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration


@pytest.mark.gate
def test_capacity_search_with_the_production_mix_is_verified(tmp_path):
    options = "--mix=production --find-capacity --max-rate=100 --threshold=p50<30s"
    options += " -d 2 -c 4 --keys=20 --seed=1 --verify -o json"
    with running_consul(tmp_path, {}) as consul:
        address = f"--http-addr=127.0.0.1:{consul.port}"
        command = [sys.executable, "-m", "kvnode", "bench", address, *options.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.returncode == 0, done.stderr
    document = json.loads(done.stdout)
    assert document["server"].startswith("Consul ")
    assert document["capacity"]["rate"]
    assert document["failures"] == {}
    assert (document["present_load"], document["servers"]) == (None, [])
    assert document["answer"]["text"].startswith("Your cluster sustains ")
    assert document["verdicts"]["verification"]["state"] == "passed"
