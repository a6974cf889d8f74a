"""Simulation of stale reads while tokens are deleted and nodes are partitioned or killed."""

import random

import pytest

from kvnode.server.api.auth import enforcer, freshness
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Read
from kvnode.server.api.http.query_options import parse_options
from kvnode.server.api.http.routes.access.acl_crud import rows_of
from kvnode.server.core.acl.models import KINDS, Token, hashed, token_rows
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.commands.acl import AclWrite, read_acl_index, read_acl_row
from kvnode.server.core.store.commands.cluster import RaiseLevel
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.http.runners import runner_for

AGE_S = 2.0
STEPS = 250
SEEDS = 6
SECRET = "secret"
TOKEN = Token("a-token", hashed(SECRET))


class StaleReader:
    """Sends stale reads to one node, which authorizes them with its local ACLs."""

    def __init__(self, machine: Machine) -> None:
        settings = HttpSettings(acl_enabled=True, acl_default_policy="allow", acl_audit="off")
        self._clock = machine.clock
        control = enforcer.AccessControl(machine.replica, settings, machine.clock.time)
        control.freshness.start(machine.clock)
        self._runner = runner_for(machine.replica, settings, control, machine.clock)
        self.results: list[tuple[float, bool]] = []
        """The time of each request, and whether it was allowed."""

    def read(self) -> None:
        requested_at = self._clock.time()

        def respond(response: Response) -> None:
            self.results.append((requested_at, response.status == 200))

        read = Read(parse_options(b"stale"), lambda *_: Response(200, b"", b""))
        self._runner.start(read, respond, None, Caller(SECRET))


class TokenHistory:
    """Tracks since when the token has certainly been deleted."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._index = 0
        self.gone_since: float | None = None
        """The token was deleted by this time, and there has been no attempt to recreate it."""

    def look(self) -> None:
        """Update the state from the newest ACLs on any machine."""
        stores = [machine.replica.store.engine for machine in self._cluster.machines]
        newest = max(stores, key=lambda engine: read_acl_index(engine.get))
        index = read_acl_index(newest.get)
        if index > self._index:
            self._index = index
            exists = read_acl_row(newest.get, KINDS[Token], TOKEN.row_id) is not None
            self.gone_since = None if exists else self._cluster.world.now

    def change(self, leader: Machine) -> None:
        """Propose to delete or recreate the token. The outcome is observed later."""
        get = leader.replica.store.engine.get
        as_of = read_acl_index(get)
        if read_acl_row(get, KINDS[Token], TOKEN.row_id) is None:
            if as_of >= self._index:  # otherwise the command is rejected
                self.gone_since = None
            leader.submit(AclWrite(as_of, tuple(token_rows(TOKEN))))
        else:
            leader.submit(AclWrite(as_of, (), tuple(rows_of(TOKEN))))


def play(seed: int) -> tuple[int, int]:
    """Return how many reads were allowed and denied after a deletion."""
    rng = random.Random(seed)
    cluster = SimulatedCluster(3)
    leader = cluster.found().led_by(0)
    cluster.submit(leader, RaiseLevel(LEVEL))
    readers = {machine.name: StaleReader(machine) for machine in cluster.machines}
    history = TokenHistory(cluster)
    late = rejected = 0
    for _ in range(STEPS):
        gone_since = history.gone_since
        for machine in cluster.machines:
            if not machine.replica.stopped:
                readers[machine.name].read()
        cluster.run(rng.uniform(0.01, 0.3))
        for reader in readers.values():
            for requested_at, was_allowed in reader.results:
                if gone_since is not None and requested_at > gone_since:
                    assert not was_allowed or requested_at - gone_since <= AGE_S, f"seed {seed}"
                    late += was_allowed
                    rejected += not was_allowed
            reader.results.clear()
        history.look()
        machine = rng.choice(cluster.machines)
        match rng.randrange(40):
            case 0:
                cluster.network.heal()
                cluster.isolate(machine)
            case 1:
                cluster.network.heal()
            case 2 if not machine.replica.stopped:
                machine.kill()
            case 3 | 4 | 5 | 6 if machine.replica.stopped:
                machine.start()
                readers[machine.name] = StaleReader(machine)
            case 7 | 8 if (leading := cluster.leader()) is not None:
                cluster.network.heal()
                if machine is not leading:
                    cluster.isolate(machine)  # so that it misses the change
                history.change(leading)
    return late, rejected


@pytest.mark.gate
@pytest.mark.slow
def test_deleted_token_is_not_accepted_longer_than_documented(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(freshness, "OUTAGE_S", AGE_S - freshness.REFRESH_S)
    late, rejected = map(sum, zip(*map(play, range(SEEDS)), strict=True))
    assert late, "no node was behind"
    assert rejected, "no node learned of a deletion"


def test_every_node_serves_its_first_stale_read_throughout_the_promised_outage() -> None:
    cluster = SimulatedCluster(3)
    leader = cluster.found().led_by(0)
    cluster.submit(leader, RaiseLevel(LEVEL))
    cluster.submit(leader, AclWrite(0, tuple(token_rows(TOKEN))))
    readers = [StaleReader(machine) for machine in cluster.machines]
    cluster.run(3.9)
    for machine in cluster.machines:
        cluster.isolate(machine)
    for wait_s in (freshness.OUTAGE_S - 0.1, freshness.REFRESH_S + 0.2):
        cluster.run(wait_s)
        for reader in readers:
            reader.read()
    cluster.run(10)
    assert [[served for _, served in reader.results] for reader in readers] == [[True, False]] * 3
