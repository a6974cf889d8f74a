"""The command line names the holder of a lock that is in its way."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from kvnode.cli.consul import main as consul
from kvnode.client import SyncKvnodeClient
from kvnode.client.locks import LOCK_FLAGS
from tests.cli.shared_nodes import Run
from tests.support.waiting import HANG_S


@pytest.fixture
def stuck(cluster_of_one: str) -> Iterator[str]:
    """The ID of a session without a TTL that holds the lock ``jobs``."""
    with SyncKvnodeClient(cluster_of_one) as kv:
        session: str = kv.request("PUT", "/v1/session/create", json={"Name": "cron"}).json()["ID"]
        assert kv.put("jobs/.lock", "", acquire=session, flags=LOCK_FLAGS)
        yield session
        kv.delete("jobs/.lock")  # avoids the lock-delay
        kv.destroy_session(session)


def test_rejected_writes_name_the_holder(
    run: Run, stuck: str, cluster_of_one: str, capfd: pytest.CaptureFixture[str]
) -> None:
    holder = f"jobs/.lock is held by session {stuck} ('cron', node solo, no TTL)"
    assert holder in run("kv", "mv", "--recurse", "jobs/", "old/").stderr
    assert holder in run("kv", "mv", "--dry-run", "jobs/.lock", "old").stderr
    with SyncKvnodeClient(cluster_of_one) as kv, kv.session() as other:
        assert holder in run("kv", "txn", stdin=f"lock jobs/.lock {other.session_id} x").stderr
        options = [f"-http-addr={cluster_of_one}", "-acquire", f"-session={other.session_id}"]
        assert consul.run(["kv", "put", *options, "jobs/.lock"]) == 1
    assert holder in capfd.readouterr().err


@pytest.mark.slow
def test_waiter_names_the_holder_when_it_gives_up(
    run: Run, stuck: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.children.run_locked.REPORT_WAIT_S", 0)
    monkeypatch.setattr("kvnode.cli.lock_holders.LOOKUP_S", HANG_S)
    quiet = run("lock", "--acquire-timeout", "1", "jobs", "true")
    assert quiet.exit_code == 75
    assert "still waiting" not in quiet.stderr, "a script gets no message for a mere wait"
    assert f"not acquired within 1 s; jobs/.lock is held by session {stuck}" in quiet.stderr


@pytest.mark.slow
def test_verbose_waiter_names_the_holders_of_a_semaphore(cluster_of_one: str) -> None:
    command = [sys.executable, "-m", "kvnode", "lock", f"--http-addr={cluster_of_one}", "-v"]
    with (
        SyncKvnodeClient(cluster_of_one) as kv,
        kv.lock("pool", limit=2) as one,
        kv.lock("pool", limit=2) as other,
        subprocess.Popen(
            [*command, "-n", "2", "pool", "true"], stderr=subprocess.PIPE, text=True
        ) as waiter,
    ):
        assert waiter.stderr is not None
        line = next(line for line in waiter.stderr if "still waiting" in line)
        waiter.terminate()
        assert set(re.findall(r"held by session (\S+)", line)) == {one.session_id, other.session_id}


def test_sessions_are_listed_and_destroyed_with_their_keys(run: Run, cluster_of_one: str) -> None:
    with SyncKvnodeClient(cluster_of_one) as kv:
        session = kv.request("PUT", "/v1/session/create", json={"Name": "cron"}).json()["ID"]
        for number in range(4):
            kv.put(f"held/{number}", "", acquire=session)
    keys = "held/0, held/1, held/2 and 1 more"
    rows = run("session", "list").stdout.splitlines()
    assert re.search(rf"{keys}  0 +>=\w+$", next(row for row in rows if session in row))
    listed = json.loads(run("session", "list", "-o", "json").stdout)
    assert [len(each["keys"]) for each in listed if each["session_id"] == session] == [4]
    destroyed = run("session", "destroy", session)
    delay = "; its lock-delay blocks new holders for 15s"
    assert destroyed.stderr == f"destroyed {session}, which released {keys}{delay}\n"
