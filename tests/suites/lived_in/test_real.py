"""With real processes, one partly broken server costs applications nothing for good.

``benchmarks/soak.py`` also limits the delays, and uses the chart's volumes.
"""

from __future__ import annotations

import json

import pytest

from benchmarks import soak as long_form
from benchmarks.trends import QUANTITIES
from kvnode import __version__
from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.hosting import SERVERS, Fault
from tests.suites.lived_in.neighbors import ContestedCheck, Inventory
from tests.suites.lived_in.ordinary import CHECK_TTL_S, OrdinaryInstance, PyConsulInstance
from tests.suites.lived_in.real import OLDEST_RELEASE, lacks_hosting, real_hosting
from tests.suites.lived_in.stale_readers import DnsReader
from tests.suites.lived_in.workload import ROLES, lived_in
from tests.support.seeds import BASE_SEED
from tests.support.waiting import HANG_S

WHY = lacks_hosting()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY or "-")]

VOLUME_MIB = 256
ONE_ROUND = ["--minutes=0", "--faults=no-network", f"--volume-mib={VOLUME_MIB}"]
PATIENT = Timing(delay_max_s=60 + HANG_S, request_timeout_s=10, ttl_s=60, probe_timeout_s=10)
"""A busy machine may pause all processes for seconds. A new leader restarts the TTL of a dead instance."""
DISABLING = (Fault.NO_PEERS, Fault.FULL_DISK, Fault.HUNG_DISK)
OUTLASTS_TTL_S = CHECK_TTL_S + 10
SECONDS = (
    dict.fromkeys(Fault, 15) | dict.fromkeys(DISABLING, OUTLASTS_TTL_S) | {Fault.NO_NETWORK: 10}
)
"""A server without a network cannot disconnect its clients, and Linux resends their requests after 13 s and
then after 27 s. The second is too late for the TTL of an ``OrdinaryInstance``."""


def test_long_form_completes_a_round(tmp_path, capsys):
    assert long_form.main([*ONE_ROUND, f"--data-dir={tmp_path}"], PATIENT) == 0
    assert "| no-network leader |" in capsys.readouterr().out
    assert list(tmp_path.glob("*/plot.svg"))


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_long_form_upgrades_and_rotates(tmp_path, capsys):
    events = [f"--upgrade-from={OLDEST_RELEASE}", "--rotate"]
    assert long_form.main([*ONE_ROUND, *events, f"--data-dir={tmp_path}"], PATIENT) == 0
    titles = [row.split(" | ")[1] for row in capsys.readouterr().out.splitlines()[2:]]
    assert titles == [f"upgrade from {OLDEST_RELEASE}", "rotation", "no-network leader"]
    (directory,) = tmp_path.iterdir()
    for server in SERVERS:
        log = (directory / f"machine-{server + 1}/log").read_text().splitlines()
        starts = [json.loads(line) for line in log if '"node_started"' in line]
        assert starts[0]["version"].startswith(OLDEST_RELEASE)
        assert starts[1]["version"] == __version__
    last = json.loads((directory / "samples.json").read_text())["samples"][-1]
    assert {quantity.key for quantity in QUANTITIES} <= set(last["values"])


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("fault", Fault)
async def test_applications_work_during_a_partial_fault(fault, tmp_path):
    async with (
        real_hosting(tmp_path, VOLUME_MIB) as hosting,
        lived_in(hosting, BASE_SEED, PATIENT) as cluster,
    ):
        for role in ROLES:
            await cluster.suffer(fault, role, SECONDS[fault])


@pytest.mark.soak
@pytest.mark.timeout(900)
async def test_clients_with_a_short_timeout_outlast_a_long_network_outage(tmp_path, monkeypatch):
    """The timeout is the one that docs/concepts/consistency.md recommends."""
    monkeypatch.setattr(OrdinaryInstance, "timeout_s", 3.0)
    async with (
        real_hosting(tmp_path, VOLUME_MIB) as hosting,
        lived_in(hosting, BASE_SEED, PATIENT) as cluster,
    ):
        for role in ROLES:
            await cluster.suffer(Fault.NO_NETWORK, role, OUTLASTS_TTL_S)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("program", "fault", "message"),
    [
        (DnsReader, Fault.LOST_VOLUME, "returned NXDOMAIN"),
        (PyConsulInstance, Fault.NO_PEERS, "lost its (listing|lock)"),
        (ContestedCheck, None, "pass/heartbeat got 403"),
        (Inventory, None, "of 10 deletes can be undone"),
    ],
)
async def test_applications_detect_the_bugs_of_a_release(program, fault, message, tmp_path):
    async def live(hosting):
        async with lived_in(hosting, BASE_SEED, PATIENT, [program]) as cluster:
            if fault:
                await cluster.suffer(fault, "follower", HANG_S)

    async with real_hosting(tmp_path, VOLUME_MIB, release="0.6.0") as hosting:
        with pytest.raises(AssertionError, match=message) as failure:
            await live(hosting)
    print(failure.value)
