"""Old and new clients, ``kvnode lock`` and ``consul lock`` contend for one lock, through faults."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from tests.support import released
from tests.support.chaos.guarantees import check_logs, healthy
from tests.support.chaos.machines import lacks_machines
from tests.support.chaos.sandbox_cluster import sandbox_cluster
from tests.support.consul import find_consul

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]
"""The last client that races for a lock, and the first that queues."""
CLIENT = """
import contextlib, fcntl, sys, time
from kvnode.client import SyncKvnodeClient
from kvnode.errors import LockLost, NotNow

name, *addresses = sys.argv[1:]
kv = SyncKvnodeClient(addresses)
while True:
    with contextlib.suppress(LockLost, NotNow), kv.lock("job", ttl_s=10, lock_delay_s=1) as lock:
        with open("turns", "a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                name = "overlap"
            file.write(f"{name} {lock.index}\\n")
            time.sleep(0.05)
    time.sleep(0.05)
"""
COMMAND = """
export name=$0
work='flock -n turns sleep 0.05; test $? = 1 && echo overlap 0 >>turns || echo $name 0 >>turns'
while sleep 0.5; do
    "$@" job "$work"
done
"""


async def test_lock_has_one_holder_and_every_client_gets_turns(tmp_path):
    (turns := tmp_path / "turns").touch()

    def kill(process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def start(*command, env=None):
        words = [*cluster.sandbox.clients.wrapper(), "env", f"--chdir={tmp_path}", *command]
        process = subprocess.Popen(words, env=env, start_new_session=True)
        stack.callback(kill, process)
        return process

    def start_client(name, first, env=None):
        return start(sys.executable, "-c", CLIENT, name, *urls[first:], *urls[:first], env=env)

    async def served(*more):
        seen = len(turns.read_text())
        names = {"new-0", "new-1", "new-2", "command", "consul", "previous", *more}
        await cluster.until(
            lambda: names <= set(turns.read_text()[seen:].split()), "every client has a turn", 120
        )

    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        urls = [node.url for node in cluster.nodes]
        with ExitStack() as stack:
            for number in range(3):
                start_client(f"new-{number}", number)
            start_client("previous", 1, released.ambient())
            start("sh", "-c", COMMAND, "consul", find_consul(), "lock", f"-http-addr={urls[2]}")
            kvnode_lock = [sys.executable, "-m", "kvnode", "lock", f"--http-addr={','.join(urls)}"]
            start("sh", "-c", COMMAND, "command", *kvnode_lock)
            for number in range(2):
                victim = start_client("victim", number)
                await served("victim")
                kill(victim)
                await served()
                leader = await cluster.leader()
                leader.kill()
                await cluster.leader(besides=leader)
                leader.start()
                await served()
                leader = await cluster.leader()
                cluster.network.cut([leader.machine], cluster.machines(cluster.others(leader)))
                await cluster.leader(besides=leader)
                cluster.network.heal()
                await served()
        check_logs(cluster)
    words = turns.read_text().split()
    tokens = [int(token) for token in words[1::2] if token != "0"]
    assert "overlap" not in words
    assert tokens == sorted(set(tokens))
