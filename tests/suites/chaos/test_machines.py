"""Tests of the fault injection itself. If it did nothing, every other chaos test would pass."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.chaos.machines import (
    ROOT,
    NamespaceMachine,
    Sandbox,
    Volume,
    lacks_machines,
    lacks_volumes,
    open_sandbox,
)
from tests.support.chaos.netswitch import Link
from tests.support.waiting import HANG_S, block_until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]
needs_volumes = pytest.mark.skipif(bool(lacks_volumes()), reason=lacks_volumes() or "-")


def ping(
    source: NamespaceMachine, target: NamespaceMachine, count: int = 1, *, wait_s: float = 0.15
) -> tuple[int, float]:
    """Return how many of ``count`` packets returned in time, and the best round-trip time in ms."""
    # Uses a UDP echo process on the target, so that no ping program is needed.
    script = (
        "import socket,sys,time\n"
        "s=socket.socket(socket.AF_INET,socket.SOCK_DGRAM)\n"
        "s.settimeout(float(sys.argv[3]))\n"
        "back=0; best=9999\n"
        "for n in range(int(sys.argv[2])):\n"
        "    began=time.monotonic()\n"
        "    s.sendto(str(n).encode(),(sys.argv[1],7))\n"
        "    try:\n"
        "        while s.recv(99)!=str(n).encode(): pass\n"
        "    except TimeoutError: continue\n"
        "    back+=1; best=min(best,time.monotonic()-began)\n"
        "print(back, 1000*best)\n"
    )
    output = source.run(sys.executable, "-c", script, target.address, str(count), str(wait_s))
    back, ms = output.split()
    return int(back), float(ms)


def echo(machine: NamespaceMachine) -> subprocess.Popen[bytes]:
    script = (
        "import socket\n"
        "s=socket.socket(socket.AF_INET,socket.SOCK_DGRAM)\n"
        "s.bind(('',7)); print('ready',flush=True)\n"
        "while True: s.sendto(*s.recvfrom(99))\n"
    )
    process = subprocess.Popen(
        machine.wrapper(sys.executable, "-c", script), stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    assert process.stdout.readline() == b"ready\n"
    return process


def until_cut(sandbox: Sandbox, count: int) -> None:
    """Wait until exactly ``count`` packets have been dropped by cut links."""
    block_until(lambda: sandbox.network.counts()["cut"] >= count)
    assert sandbox.network.counts()["cut"] == count


def test_network_faults_take_effect(tmp_path: Path) -> None:
    with open_sandbox(tmp_path, 2, seed=1) as sandbox:
        one, two = sandbox.machines
        echoes = [echo(one), echo(two)]
        try:
            assert ping(one, two, 20, wait_s=HANG_S)[0] == 20
            sandbox.network.cut([one], [two], both=False)
            assert ping(one, two)[0] == 0
            assert ping(one, sandbox.clients, 1)[0] == 0, "the client machine runs no echo process"
            assert ping(sandbox.clients, two, wait_s=HANG_S)[0] == 1, "clients reach both sides"
            until_cut(sandbox, 1)
            # Only one direction is cut: the request arrives but the response does not.
            assert ping(two, one)[0] == 0
            until_cut(sandbox, 2)
            sandbox.network.heal()
            sandbox.network.set({(one, two): Link(delay_ms=60)})
            assert ping(one, two, 3, wait_s=HANG_S)[1] >= 60, "a packet arrived early"
            sandbox.network.everywhere(sandbox.machines, Link(loss=0.3))
            carried = sandbox.network.counts()["carried"]
            assert ping(one, two, 40, wait_s=0.02)[0] <= 35
            block_until(lambda: sandbox.network.counts()["lost"] >= 5)
            block_until(lambda: sandbox.network.counts()["carried"] >= carried + 10)
            sandbox.network.everywhere(sandbox.machines, Link(duplicate=1.0))
            assert ping(one, two, 3, wait_s=HANG_S)[0] == 3
            assert sandbox.network.counts()["duplicated"] >= 6
            sandbox.network.heal()
            two.readdress(77)
            sandbox.network.announce()
            assert ping(one, two, wait_s=HANG_S)[0] == 1
        finally:
            for process in echoes:
                process.kill()
                process.wait()
                assert process.stdout is not None
                process.stdout.close()


@needs_volumes
def test_power_cut_loses_only_unsynced_data(tmp_path: Path) -> None:
    with open_sandbox(tmp_path, 1) as sandbox:
        volume = Volume(sandbox.machines[0], 32)
        synced, unsynced = volume.seen / "synced", volume.seen / "unsynced"
        for path in (synced, unsynced):
            with path.open("wb") as file:
                file.write(b"x" * 10_000)
                if path is synced:
                    file.flush()
                    os.fsync(file.fileno())
        folder = os.open(volume.seen, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)
        with synced.open("ab") as file:
            file.write(b"y" * 10_000)
        volume.cut_power()
        with pytest.raises(OSError, match="Input/output error"):
            synced.open("ab")
        volume.unmount()
        volume.mount()
        assert synced.read_bytes()[:10_000] == b"x" * 10_000
        assert b"y" not in synced.read_bytes()
        lost = not unsynced.exists() or unsynced.read_bytes() != b"x" * 10_000
        assert lost, "unsynced file contents survived the power cut"


@pytest.mark.gate
@needs_volumes
def test_volume_can_be_filled_and_freed(tmp_path: Path) -> None:
    with open_sandbox(tmp_path, 1) as sandbox:
        volume = Volume(sandbox.machines[0], 32)
        empty = volume.free_bytes()
        volume.fill(1 << 20)
        assert volume.free_bytes() < 1.1 * (1 << 20)
        volume.relieve()
        assert volume.free_bytes() == empty


@pytest.mark.gate
@needs_volumes
def test_nothing_is_left_when_the_test_itself_is_killed(tmp_path: Path) -> None:
    """Namespaces, mounts and processes all disappear with the test process."""
    script = (
        "import sys, time; from pathlib import Path\n"
        "from tests.support.chaos.machines import open_sandbox, Volume\n"
        "with open_sandbox(Path(sys.argv[1]), 2) as sandbox:\n"
        "    Volume(sandbox.machines[0], 16)\n"
        "    print(*[m.pid for m in (*sandbox.machines, sandbox.clients)], flush=True)\n"
        "    time.sleep(60)\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], cwd=ROOT, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    pids = [int(text) for text in process.stdout.readline().split()]
    assert len(pids) == 3
    image = str(tmp_path / "machine-1" / "volume.ext4")
    assert image in _loop_files()
    process.send_signal(signal.SIGKILL)
    process.wait()
    process.stdout.close()
    block_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), "the exits")
    block_until(lambda: image not in _loop_files(), "the loop device is detached")


def _loop_files() -> list[str]:
    found = []
    for path in Path("/sys/block").glob("loop*/loop/backing_file"):
        try:
            found.append(path.read_text().strip())
        except OSError:  # the loop device was just detached
            continue
    return found
