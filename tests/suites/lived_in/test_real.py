"""With real processes, one partly broken server costs applications nothing for good.

``benchmarks/soak.py`` also limits the delays, and uses the chart's volumes.
"""

from __future__ import annotations

import pytest

from benchmarks import soak as long_form
from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.hosting import Fault
from tests.suites.lived_in.real import lacks_hosting, real_hosting
from tests.suites.lived_in.workload import ROLES, lived_in
from tests.support.seeds import BASE_SEED
from tests.support.waiting import HANG_S

WHY = lacks_hosting()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]

VOLUME_MIB = 256
PATIENT = Timing(delay_max_s=60 + HANG_S, request_timeout_s=10, ttl_s=60, probe_timeout_s=10)
"""A busy machine may pause all processes for seconds. A new leader restarts the TTL of a dead instance."""


async def test_long_form_completes_a_round(tmp_path, capsys):
    options = long_form.parse(["--minutes=0", "--faults=no-network", f"--volume-mib={VOLUME_MIB}"])
    await long_form.soak(options, tmp_path, PATIENT)
    assert "| no-network leader |" in capsys.readouterr().out


@pytest.mark.soak
@pytest.mark.timeout(1800)
async def test_applications_work_during_each_partial_fault(tmp_path):
    async with (
        real_hosting(tmp_path, VOLUME_MIB) as hosting,
        lived_in(hosting, BASE_SEED, PATIENT) as cluster,
    ):
        for fault in Fault:
            for role in ROLES:
                await cluster.suffer(fault, role, 15)
