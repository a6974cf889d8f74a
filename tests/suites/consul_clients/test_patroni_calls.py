"""Calls Patroni's Consul backend directly, without PostgreSQL."""

import threading
import time
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.suites.consul_clients.programs import Trio
from tests.support.processes import Node
from tests.support.waiting import HANG_S, block_until

pytestmark = pytest.mark.integration

TTL_S = 20
"""The smallest TTL that Patroni allows. It requests sessions with half of this TTL."""

Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def strict(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    """Three nodes with a minimum session TTL of 12 s."""
    with Trio(tmp_path_factory.mktemp("strict"), flags=("--session-ttl-min-s=12",)) as nodes:
        yield nodes


@pytest.fixture
def connect(request: pytest.FixtureRequest) -> Connect:
    """Return a factory for Patroni backends. Each test uses its own Patroni cluster name."""
    pytest.importorskip("patroni", reason="needs the package patroni[consul]")
    from patroni.dcs import get_dcs

    def make(node: Node, name: str, ttl_s: int = 1200) -> Any:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return get_dcs(
                {
                    "scope": request.node.name.replace("_", "-"),
                    "name": name,
                    "ttl": ttl_s,
                    "loop_wait": 2,
                    "retry_timeout": HANG_S,
                    "consul": {"url": node.url},
                }
            )

    return make


def test_the_race_for_the_leader_key_has_one_winner(trio: Trio, connect: Connect) -> None:
    """The contenders race at the same time, each through a different node."""
    stores = [connect(node, f"pg-{n}") for n, node in enumerate(trio.nodes)]
    won: list[str] = []
    start = threading.Barrier(len(stores))

    def race(store: Any) -> None:
        store.touch_member({"state": "running"})
        start.wait(30)
        if store.attempt_to_acquire_leader():
            won.append(store._name)

    threads = [threading.Thread(target=race, args=(store,)) for store in stores]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(won) == 1
    for store in stores:
        cluster = store.get_cluster()
        assert cluster.leader.name == won[0]
        assert sorted(member.name for member in cluster.members) == ["pg-0", "pg-1", "pg-2"]


def test_initialise_configure_and_delete(trio: Trio, connect: Connect) -> None:
    one, other = (connect(node, f"pg-{n}") for n, node in enumerate(trio.nodes[:2]))
    assert one.initialize(create_new=True, sysid="7")
    assert not other.initialize(create_new=True, sysid="8")
    assert one.set_config_value('{"ttl":20}')
    version = other.get_cluster().config.version
    assert other.set_config_value('{"ttl":30}', version)
    assert not one.set_config_value('{"ttl":40}', version)  # cas
    assert one.get_cluster().config.data == {"ttl": 30}
    assert one.set_history_value("[[1,2]]")
    state = one.set_sync_state_value('{"leader":"pg-0","sync_standby":null}')
    assert state
    assert not other.set_sync_state_value("{}", int(state) - 1)
    assert one.delete_cluster()
    assert other.get_cluster().initialize is None


def test_watch_returns_when_the_leader_key_changes(trio: Trio, connect: Connect) -> None:
    leader, follower = (connect(node, f"pg-{n}") for n, node in enumerate(trio.nodes[:2]))
    leader.touch_member({"state": "running"})
    assert leader.attempt_to_acquire_leader()
    version = follower.get_cluster().leader.version
    follower.watch(version, 1)  # the first watch returns immediately, since the TTL was just set
    assert follower.watch(version, 1.5) is not True  # nothing changed, so the watch timed out
    deletion = threading.Timer(0.5, leader.delete_leader, [leader.get_cluster().leader])
    deletion.start()
    assert follower.watch(version, 600)
    deletion.join()
    assert follower.get_cluster().is_unlocked()


def test_leader_key_expires_when_patroni_stops_renewing(trio: Trio, connect: Connect) -> None:
    """The key is released after the session TTL, and not before."""
    began = time.monotonic()
    dead, alive = connect(trio.nodes[0], "pg-0", TTL_S), connect(trio.nodes[1], "pg-1")
    dead.touch_member({"state": "running"})
    assert dead.attempt_to_acquire_leader()
    assert not alive.attempt_to_acquire_leader()
    block_until(lambda: alive.get_cluster().is_unlocked(), "the key is free")
    assert time.monotonic() - began >= TTL_S / 2
    assert alive.attempt_to_acquire_leader()


def test_patroni_adapts_to_the_minimum_session_ttl(strict: Trio, connect: Connect) -> None:
    """Patroni matches the error message, then reads ``Config.SessionTTLMin`` from ``agent/self``."""
    store = connect(strict.followers[0], "pg-0", TTL_S)
    assert store.touch_member({"state": "running"})
    assert store.attempt_to_acquire_leader()
    session = strict.json(strict.nodes[0], "/v1/session/list")[0]
    assert float(session["TTL"].removesuffix("s")) >= 12


def test_patroni_keeps_its_lock_across_a_leadership_transfer(trio: Trio, connect: Connect) -> None:
    store = connect(trio.followers[0], "pg-0")
    store.touch_member({"state": "running"})
    assert store.attempt_to_acquire_leader()
    leader = store.get_cluster().leader
    status, body = trio.request(trio.leader, "POST", "/v1/operator/raft/transfer-leader").outcome
    assert status == 200, body
    assert store.update_leader(store.get_cluster(), None, None, None) or store._update_leader(
        leader
    )
    assert store.get_cluster().leader.name == "pg-0"
