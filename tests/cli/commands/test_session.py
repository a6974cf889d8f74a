"""``kvnode session``."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvnode.cli.formatting import at_least
from kvnode.client import SyncKvnodeClient
from tests.cli.shared_nodes import MANAGEMENT, Run
from tests.support.waiting import block_until


@pytest.mark.integration
def test_session_is_listed_until_it_is_destroyed(admin: Run, node_with_acls: str) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        session = kv.request("PUT", "/v1/session/create", json={"Name": "job"}).json()["ID"]
    assert admin("session list").stdout.splitlines()[1].split()[::5] == [session, "job"]
    assert "may not read" in admin("session list", token="").stderr
    admin("session destroy ''", 2)
    admin("session destroy", 2)
    admin(f"session destroy --all {session}", 2)
    admin(f"session destroy {session[:8].upper()}")
    assert session not in admin("session list").stdout
    admin(f"session destroy {session}", 1)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("key", "delay", "is_named"),
    [("job", "9s", True), ("job", "0s", False), ("pool/{}", "9s", False), ("", "9s", False)],
)
def test_destroy_names_a_lock_delay_that_blocks_others(
    admin: Run, node_with_acls: str, key: str, delay: str, is_named: bool
) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv:
        session = kv.request("PUT", "/v1/session/create", json={"LockDelay": delay}).json()["ID"]
        if key:
            kv.put(f"{delay}/{key.format(session)}", "", acquire=session)
    assert ("lock-delay" in admin(f"session destroy {session}").stderr) == is_named


@pytest.mark.integration
def test_list_shows_the_waiters_of_each_holder(admin: Run, node_with_acls: str) -> None:
    def take_turn() -> None:
        with kv.lock("queued"):
            pass

    with (
        SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv,
        ThreadPoolExecutor() as pool,
        kv.lock("queued"),
    ):
        pool.submit(take_turn)
        block_until(lambda: re.search(r"queued/\.lock +1 +>=\w+\n", admin("session list").stdout))
        listed = json.loads(admin("session list -o json").stdout)
        assert {"queued/.lock": 1} in [session["waiters"] for session in listed]
        assert [list(session["held_s"]) for session in listed if session["keys"]] == [
            ["queued/.lock"]
        ]


@pytest.mark.integration
def test_age_of_a_semaphore_slot_is_unknown(admin: Run, node_with_acls: str) -> None:
    with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv, kv.lock("slots", limit=2):
        header, row = map(str.split, admin("session list --key slots").stdout.splitlines())
    assert (header[-1], row[-1]) == ("held_for", "unknown")


@pytest.mark.integration
def test_waiter_of_a_semaphore_is_not_listed_as_a_holder(admin: Run, node_with_acls: str) -> None:
    def take_turn() -> None:
        with SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv, kv.lock("pool", limit=2):
            pass

    with (
        ThreadPoolExecutor() as pool,
        SyncKvnodeClient(node_with_acls, token=MANAGEMENT) as kv,
        kv.lock("pool", limit=2),
        kv.lock("pool", limit=2),
    ):
        pool.submit(take_turn)
        block_until(lambda: "(waits for pool/)" in admin("session list").stdout)
        listed = json.loads(admin("session list -o json").stdout)
    states = sorted((each["waits_for"], [*each["waiters"].values()]) for each in listed)
    assert states == [([], [1]), ([], [1]), (["pool/"], [])]


def test_ages_are_rounded_down() -> None:
    ages = [at_least(age_s) for age_s in (None, 0, 59, 61, 7199, 2 * 86_400 - 1)]
    assert ages == ["unknown", ">=0s", ">=59s", ">=1m1s", ">=1h59m", ">=1d23h"]
