"""A whole cluster on this machine: one process per node, started, watched and ended together.

The directory's lock file is held for the supervisor's life. It is what tells a running cluster from a
crashed one: whoever can take the lock knows that nobody runs there, and whoever cannot may trust the
process id in the state file, since only the holder writes it. So nothing is ever ended that was not
started here, not even after process ids were used again.

A node with a file ``NAME.down`` beside its data is not to run. ``kvnode dev stop`` and ``start`` create and
remove the file, and wake the supervisor, which does the rest. When a node has ended, the file says how.
"""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import json
import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import IO

from kvnode.errors import KvnodeError

_LOOPBACK = "127.0.0.1"
_TLS_DAYS = 3650
_STOP_S = 30.0
"""How long nodes may take to stop before they are killed: above the agent's own ``--shutdown-s``."""
_WAKE = signal.SIGCONT
"""Does nothing to a supervisor of an older version."""


class AlreadyRunning(KvnodeError):
    """Another supervisor holds the directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Describes the cluster to run."""

    nodes: int
    """At least 1."""
    data_dir: Path
    http_port: int
    """Node *i* has ``http_port + i``."""
    peer_port: int
    tls: bool = False
    """Certificates of a throw-away authority, and a peer secret, in ``tls_dir``."""
    agent_flags: tuple[str, ...] = ()
    """Further flags for every node, passed on unchanged."""

    @property
    def tls_dir(self) -> Path:
        """Directory of the authority, the nodes' certificate and the secret."""
        return self.data_dir / "tls"

    @property
    def ca_file(self) -> str:
        """What clients need; empty without TLS."""
        return str(self.tls_dir / "ca.crt") if self.tls else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """A running cluster, as the state file describes it."""

    pid: int
    """Process id of the supervisor."""
    names: Sequence[str]
    urls: Sequence[str]
    ca_file: str = ""
    """Empty without TLS."""


def names_in(data_dir: Path) -> list[str]:
    """Return the nodes that have data in a directory, by ordinal."""
    found = [path.name for path in data_dir.glob("kvnode-*") if path.is_dir()]
    ordinals = [int(name[7:]) for name in found if name[7:].isascii() and name[7:].isdigit()]
    return [f"kvnode-{ordinal}" for ordinal in sorted(ordinals)]


def urls(plan: Plan) -> list[str]:
    """Return the nodes' base addresses."""
    scheme = "https" if plan.tls else "http"
    return [f"{scheme}://{_LOOPBACK}:{plan.http_port + i}" for i in range(plan.nodes)]


def agent_argv(plan: Plan, ordinal: int) -> list[str]:
    """Return the flags of one node."""
    joins = [f"--retry-join={_LOOPBACK}:{plan.peer_port + i}" for i in range(plan.nodes)]
    name = f"kvnode-{ordinal}"
    return [
        f"--node-name={name}",
        f"--data-dir={plan.data_dir / name}",
        f"--bind={_LOOPBACK}",
        f"--client={_LOOPBACK}",
        f"--advertise={_LOOPBACK}",
        f"--http-port={plan.http_port + ordinal}",
        f"--peer-port={plan.peer_port + ordinal}",
        "--dns-port=-1",  # a second cluster's HTTP port may be there; the user's own flags come last
        f"--bootstrap-expect={plan.nodes}",
        *joins,
        *(_tls_flags(plan) if plan.tls else ()),
        *plan.agent_flags,
    ]


def _tls_flags(plan: Plan) -> list[str]:
    return [
        f"--tls-cert-file={plan.tls_dir / 'tls.crt'}",
        f"--tls-key-file={plan.tls_dir / 'tls.key'}",
        f"--tls-ca-file={plan.ca_file}",
        f"--peer-secret-file={plan.tls_dir / 'peer-secret'}",
    ]


def make_certificates(plan: Plan) -> None:
    """Make authority, certificate and secret, unless they are there.

    Raises:
        OSError: They cannot be written.
    """
    from kvnode.tls.authority import make_ca, make_certificate, make_secret, write_file

    directory = plan.tls_dir
    if (directory / "peer-secret").exists():
        return
    directory.mkdir(parents=True, exist_ok=True)
    ca = make_ca("kvnode dev CA")
    node = make_certificate(ca, "kvnode dev", ("localhost", _LOOPBACK), days=_TLS_DAYS)
    for name, data in (("ca.key", ca.key), ("tls.key", node.key)):
        write_file(directory / name, data, private=True)
    for name, data in (("ca.crt", ca.cert), ("tls.crt", node.cert)):
        write_file(directory / name, data, private=False)
    # Written last: if it exists, all the others do.
    write_file(directory / "peer-secret", make_secret().encode() + b"\n", private=True)


# -- the lock ---------------------------------------------------------------------------------------


def running(data_dir: Path) -> State | None:
    """Return what runs on a directory, or None when nothing does."""
    try:
        with _lock_file(data_dir, "r") as file:
            if _take(file):
                return None
            return State(**json.loads(_state_path(data_dir).read_text()))
    except FileNotFoundError:
        return None
    except ValueError:
        return None  # written at this very moment: the supervisor is only starting


@contextmanager
def holding(plan: Plan) -> Iterator[None]:
    """Hold the directory and describe what runs there.

    Raises:
        AlreadyRunning: Another supervisor does.
    """
    plan.data_dir.mkdir(parents=True, exist_ok=True)
    with _lock_file(plan.data_dir, "a") as file:
        if not _take(file):
            raise AlreadyRunning(f"a cluster is running on {plan.data_dir} already")
        names = [f"kvnode-{i}" for i in range(plan.nodes)]
        state = State(pid=os.getpid(), names=names, urls=urls(plan), ca_file=plan.ca_file)
        fresh = _state_path(plan.data_dir).with_suffix(".new")
        fresh.write_text(json.dumps(asdict(state)) + "\n")
        fresh.replace(_state_path(plan.data_dir))
        try:
            yield
        finally:
            _state_path(plan.data_dir).unlink(missing_ok=True)


def _lock_file(data_dir: Path, mode: str) -> IO[str]:
    return (data_dir / "dev.lock").open(mode)


def _take(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError as error:
        why = "the file system has no locks; give a --data-dir on another one"
        raise OSError(error.errno, why, file.name) from error
    return True


def _state_path(data_dir: Path) -> Path:
    return data_dir / "dev.json"


# -- the nodes --------------------------------------------------------------------------------------


async def supervise(
    plan: Plan, report: Callable[[str], None], ready: Callable[[], None], *, to_files: bool
) -> int:
    """Run the nodes until a signal, or until all have ended by themselves.

    Args:
        plan: What to run.
        report: Called with a sentence about each event.
        ready: Called once all processes were started.
        to_files: Each node's output goes to ``DIR/NAME.log`` rather than to this process's own.

    Returns:
        0 after a signal when all stopped cleanly, else 1.
    """
    stop, news = asyncio.Event(), asyncio.Event()

    def end() -> None:
        stop.set()
        news.set()

    loop = asyncio.get_running_loop()
    handlers = {signal.SIGINT: end, signal.SIGTERM: end, _WAKE: news.set}
    for number, handler in handlers.items():
        loop.add_signal_handler(number, handler)
    nodes: list[_Node] = []
    try:
        for ordinal in range(plan.nodes):
            node = _Node(plan, ordinal, news, report, to_files=to_files)
            node.down_file.unlink(missing_ok=True)
            await node.start()
            nodes.append(node)  # at once: if a later start fails, this one must be stopped
        ready()
        await _watch(nodes, stop, news, report)
    finally:
        # Also when a start failed or this task was cancelled: no node is left behind.
        clean = await _end(nodes, report)
        for number in handlers:
            loop.remove_signal_handler(number)
    return 0 if clean and not any(node.failed for node in nodes) else 1


def down_file(data_dir: Path, name: str) -> Path:
    """Return the file that keeps a node from running."""
    return data_dir / f"{name}.down"


def wake(state: State) -> None:
    """Tell the supervisor that such a file has come or gone."""
    os.kill(state.pid, _WAKE)


async def _start(plan: Plan, ordinal: int, *, to_files: bool) -> asyncio.subprocess.Process:
    command = [sys.executable, "-m", "kvnode", "agent", *agent_argv(plan, ordinal)]
    log = (plan.data_dir / f"kvnode-{ordinal}.log").open("ab") if to_files else None
    try:
        return await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            # A terminal's Ctrl-C must reach this process alone: to a node a second signal means "at once".
            start_new_session=True,
            preexec_fn=die_with_parent,
        )
    finally:
        if log is not None:
            log.close()


def die_with_parent() -> None:
    """Ask Linux for a SIGTERM when the parent process dies, whatever killed it; elsewhere do nothing."""
    if sys.platform == "linux":
        pr_set_pdeathsig = 1
        ctypes.CDLL(None).prctl(pr_set_pdeathsig, signal.SIGTERM)


class _Node:
    """One node, and its process."""

    def __init__(
        self,
        plan: Plan,
        ordinal: int,
        news: asyncio.Event,
        report: Callable[[str], None],
        *,
        to_files: bool,
    ) -> None:
        """Nothing runs yet; ``news`` is set whenever the process has ended."""
        self.name = f"kvnode-{ordinal}"
        self.down_file = down_file(plan.data_dir, self.name)
        self.process: asyncio.subprocess.Process
        self.has_ended = False
        self.failed = False
        """Whether it has ended without being asked to."""
        self.is_stopping = False
        self._run = partial(_start, plan, ordinal, to_files=to_files)
        self._news = news
        self._report = report
        self._waiting: asyncio.Task[int]

    async def start(self) -> None:
        """Start its process."""
        self.process = await self._run()
        self.has_ended = self.failed = self.is_stopping = False
        self._waiting = asyncio.create_task(self.process.wait(), name=self.name)
        self._waiting.add_done_callback(lambda _ended: self._news.set())

    def stop(self) -> None:
        """Let it stop; a second signal would end it at once."""
        if not self.is_stopping:
            self.is_stopping = True
            self.process.terminate()

    async def look(self) -> None:
        """Note its end, and do what the file tells."""
        is_wanted = not self.down_file.exists()
        if self.process.returncode is None:
            if not is_wanted:
                self.stop()
        elif not self.has_ended:
            self.has_ended, self.failed = True, is_wanted
            how = _how(self.process.returncode)
            self._report(f"{self.name} {'ended by itself' if is_wanted else 'was stopped'}: {how}")
            self.down_file.write_text(how)
        elif is_wanted:
            await self.start()
            self._report(f"{self.name} was started again")


async def _watch(
    nodes: Sequence[_Node], stop: asyncio.Event, news: asyncio.Event, report: Callable[[str], None]
) -> None:
    """Look after the nodes until a signal or until none is left."""
    while not all(node.has_ended for node in nodes):
        await news.wait()
        news.clear()
        if stop.is_set():
            return
        for node in nodes:
            await node.look()
    report("no node is left")


async def _end(nodes: Sequence[_Node], report: Callable[[str], None]) -> bool:
    """Stop the nodes that still run; True when each of them ended with code 0."""
    alive = [node for node in nodes if node.process.returncode is None]
    for node in alive:
        node.stop()
    waits = [asyncio.create_task(node.process.wait()) for node in alive]
    if waits:
        await asyncio.wait(waits, timeout=_STOP_S)
    clean = True
    for node in alive:
        process = node.process
        if process.returncode is None:
            report(f"{node.name} did not stop within {_STOP_S:.0f} s and is killed")
            process.kill()
            await process.wait()
        if process.returncode != 0:
            report(f"{node.name} stopped badly: {_how(process.returncode)}")
            clean = False
    return clean


def _how(code: int | None) -> str:
    """Say how a process ended."""
    if code is not None and code < 0:
        return f"signal {signal.Signals(-code).name}"
    return f"exit code {code}"
