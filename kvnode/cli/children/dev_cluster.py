"""The supervisor of ``kvnode dev``, which starts, monitors and stops one process per node.

The supervisor holds the directory's lock file for its whole life, which distinguishes a running cluster
from a crashed one. If the lock can be acquired, nothing is running. Otherwise the process ID in the
state file can be trusted, because only the lock holder writes it. An unrelated process is therefore
never signalled, even if process IDs were reused.

A file ``NAME.down`` next to a node's data keeps that node stopped. ``kvnode dev stop`` and ``start``
create and remove the file, and wake the supervisor, which acts on it. When a node exits, the supervisor
writes its exit status into the file.
"""

import asyncio
import fcntl
import json
import os
import signal
import subprocess
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from kvnode.cli.streams import print_message
from kvnode.common.paths import exists, is_directory, matching
from kvnode.common.process.build_info import is_compiled
from kvnode.common.process.launcher import launch
from kvnode.errors import KvnodeError
from kvnode.server.replication.transport.secret import ALLOW_NONE

TOKEN_FILE = "management-token"  # a file name
_LOCK_FILE = "dev.lock"
_STATE_FILE = "dev.json"
_LOOPBACK = "127.0.0.1"
_TLS_DAYS = 3650
_STOP_S = 30.0
"""How long nodes have to stop before they are killed. It is above the agent's ``--shutdown-s``."""
_WAKE = signal.SIGCONT
"""Wakes the supervisor. SIGCONT is harmless to a process that has no handler for it."""


class AlreadyRunning(KvnodeError):
    """Another supervisor has locked the directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DevClusterPlan:
    """The configuration of a development cluster."""

    nodes: int
    """The number of nodes, at least 1."""
    data_dir: Path
    http_port: int
    """The port of node 0. Node *i* uses ``http_port + i``."""
    peer_port: int
    dns_port: int = -1
    """The DNS port of node 0, or -1 for no DNS."""
    tls: bool = False
    """Whether to use TLS and a peer secret, with a generated CA in ``tls_dir``."""
    acls: bool = False
    """Whether ACLs deny by default, with a generated management token in ``token_file``."""
    agent_flags: tuple[str, ...] = ()
    """Additional flags that every node gets unchanged."""

    @property
    def tls_dir(self) -> Path:
        """The directory with the CA, the nodes' certificate and the peer secret."""
        return self.data_dir / "tls"

    @property
    def ca_file(self) -> str:
        """The CA certificate for clients, or empty without TLS."""
        return str(self.tls_dir / "ca.crt") if self.tls else ""

    @property
    def token_file(self) -> str:
        """The file with the management token, or empty without ACLs."""
        return str(self.data_dir / TOKEN_FILE) if self.acls else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class DevClusterState:
    """A running cluster, as the state file describes it."""

    pid: int
    """The process ID of the supervisor."""
    names: Sequence[str]
    urls: Sequence[str]
    ca_file: str = ""
    """The CA certificate for clients, or empty without TLS."""
    dns_port: int = -1
    token_file: str = ""
    """The file with the management token, or empty without ACLs."""
    is_compiled: bool = False


def node_names_in(data_dir: Path) -> list[str]:
    """Return the nodes that have data in a directory, by ordinal."""
    found = [path.name for path in matching(data_dir, "kvnode-*") if is_directory(path)]
    ordinals = [int(name[7:]) for name in found if name[7:].isascii() and name[7:].isdigit()]
    return [f"kvnode-{ordinal}" for ordinal in sorted(ordinals)]


def urls(plan: DevClusterPlan) -> list[str]:
    """Return the nodes' base addresses."""
    scheme = "https" if plan.tls else "http"
    return [f"{scheme}://{_LOOPBACK}:{plan.http_port + i}" for i in range(plan.nodes)]


def state_of(plan: DevClusterPlan) -> DevClusterState:
    """Return the state of a cluster that this process supervises."""
    return DevClusterState(
        pid=os.getpid(),
        names=[f"kvnode-{i}" for i in range(plan.nodes)],
        urls=urls(plan),
        ca_file=plan.ca_file,
        dns_port=plan.dns_port,
        token_file=plan.token_file,
        is_compiled=is_compiled(),
    )


def agent_argv(plan: DevClusterPlan, ordinal: int) -> list[str]:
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
        f"--dns-port={plan.dns_port + ordinal if plan.dns_port > 0 else -1}",
        f"--bootstrap-expect={plan.nodes}",
        *joins,
        *(_tls_flags(plan) if plan.tls else ()),
        *(("--acl-enabled", "--acl-default-policy=deny") if plan.acls else ()),
        *plan.agent_flags,
    ]


def _tls_flags(plan: DevClusterPlan) -> list[str]:
    return [
        f"--tls-cert-file={plan.tls_dir / 'tls.crt'}",
        f"--tls-key-file={plan.tls_dir / 'tls.key'}",
        f"--tls-ca-file={plan.ca_file}",
        f"--peer-secret-file={plan.tls_dir / 'peer-secret'}",
    ]


def make_certificates(plan: DevClusterPlan) -> None:
    """Create the CA, the certificate and the peer secret, unless they exist.

    Raises:
        OSError: A file cannot be written.
    """
    from kvnode.common.tls.authority import make_ca, make_certificate, make_secret, write_file

    directory = plan.tls_dir
    if exists(directory / "peer-secret"):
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


def make_token(plan: DevClusterPlan) -> None:
    """Create the management token, unless it exists.

    Raises:
        OSError: The file cannot be written.
    """
    from kvnode.common.tls.authority import write_file

    if not exists(plan.token_file):
        write_file(Path(plan.token_file), f"{uuid.uuid4()}\n".encode(), private=True)


def read_token(token_file: str) -> str:
    """Return the management token, or an empty string if ``token_file`` is empty."""
    return Path(token_file).read_text().strip() if token_file else ""


# -- the lock ---------------------------------------------------------------------------------------


def running_cluster(data_dir: Path) -> DevClusterState | None:
    """Return the state of the cluster that is running on a directory, or None."""
    try:
        with (data_dir / _LOCK_FILE).open() as file:
            if _try_lock(file):
                return None
            return DevClusterState(**json.loads((data_dir / _STATE_FILE).read_text()))
    except FileNotFoundError:
        return None
    except ValueError:
        return None  # the supervisor is still starting and writing the file


@contextmanager
def lock_directory(plan: DevClusterPlan) -> Iterator[None]:
    """Lock the directory and write the state file for the duration of the block.

    Raises:
        AlreadyRunning: Another supervisor holds the lock.
    """
    plan.data_dir.mkdir(parents=True, exist_ok=True)
    with (plan.data_dir / _LOCK_FILE).open("a") as file:
        if not _try_lock(file):
            raise AlreadyRunning(f"a cluster is already running on {plan.data_dir}")
        state_file = plan.data_dir / _STATE_FILE
        fresh = state_file.with_suffix(".new")
        fresh.write_text(json.dumps(asdict(state_of(plan))) + "\n")
        fresh.replace(state_file)
        try:
            yield
        finally:
            state_file.unlink(missing_ok=True)


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError as error:
        why = "the file system does not support locks; use a --data-dir on another one"
        raise OSError(error.errno, why, file.name) from error
    return True


# -- the nodes --------------------------------------------------------------------------------------


async def supervise(plan: DevClusterPlan, *, to_files: bool) -> int:
    """Run the nodes until a signal arrives or all of them have exited, and print each event.

    Args:
        plan: The cluster to run.
        to_files: Write each node's output to ``DIR/NAME.log`` instead of this process's streams.

    Returns:
        0 if all nodes stopped cleanly, and otherwise 1.
    """
    stop, changed = asyncio.Event(), asyncio.Event()

    def end() -> None:
        stop.set()
        changed.set()

    loop = asyncio.get_running_loop()
    handlers = {
        signal.SIGINT: end,
        signal.SIGTERM: end,
        _WAKE: changed.set,
        signal.SIGCHLD: changed.set,
    }
    for number, handler in handlers.items():
        loop.add_signal_handler(number, handler)
    nodes: list[_Node] = []
    try:
        for ordinal in range(plan.nodes):
            node = _Node(plan, ordinal, to_files=to_files)
            node.down_file.unlink(missing_ok=True)
            node.start()
            nodes.append(node)  # immediately, so that it is stopped if a later start fails
        await _watch(nodes, stop, changed)
    finally:
        # Stop the nodes even if a start failed or this task was cancelled.
        clean = _stop_all(nodes)
        for number in handlers:
            loop.remove_signal_handler(number)
    return 0 if clean and not any(node.failed for node in nodes) else 1


def down_file(data_dir: Path, name: str) -> Path:
    """Return the path of the marker file that keeps a node stopped."""
    return data_dir / f"{name}.down"


def wake(state: DevClusterState) -> None:
    """Notify the supervisor that a ``.down`` file was created or removed."""
    os.kill(state.pid, _WAKE)


class _Node:
    """One node and its process."""

    def __init__(self, plan: DevClusterPlan, ordinal: int, *, to_files: bool) -> None:
        """Prepare the node without starting it."""
        self.name = f"kvnode-{ordinal}"
        self.down_file = down_file(plan.data_dir, self.name)
        self.process: subprocess.Popen[bytes]
        self.has_ended = False
        self.failed = False
        """Whether the process exited unexpectedly."""
        self.is_stopping = False
        self._plan, self._ordinal, self._to_files = plan, ordinal, to_files

    def start(self) -> None:
        """Start the node's process."""
        plan = self._plan
        token = {"KVNODE_ACL_INITIAL_MANAGEMENT": read_token(plan.token_file)} if plan.acls else {}
        # Without this choice, nodes that have run with --tls would reject each other.
        drops_tls = not plan.tls and exists(plan.tls_dir)
        defaults = {"KVNODE_PEER_SECRET": ALLOW_NONE} if drops_tls else {}
        command = ["kvnode", "agent", *agent_argv(plan, self._ordinal)]
        log_file = plan.data_dir / f"{self.name}.log"
        with log_file.open("ab") if self._to_files else nullcontext() as log:
            self.process = launch(
                command,
                defaults | dict(os.environ) | token,
                orphan_signal=signal.SIGTERM,
                stdout=log,
                stderr=log,
            )
        self.has_ended = self.failed = self.is_stopping = False

    def stop(self) -> None:
        """Send SIGTERM, but only once, because a second signal would skip the graceful shutdown."""
        if not self.is_stopping:
            self.is_stopping = True
            self.process.terminate()

    def reconcile(self) -> None:
        """Record an exit, and start or stop the process according to its ``.down`` file."""
        is_wanted = not exists(self.down_file)
        if self.process.poll() is None:
            if not is_wanted:
                self.stop()
        elif not self.has_ended:
            self.has_ended, self.failed = True, is_wanted
            how = _describe_exit(self.process.returncode)
            print_message(
                f"{self.name} {'exited unexpectedly' if is_wanted else 'was stopped'}: {how}"
            )
            self.down_file.write_text(how)
        elif is_wanted:
            self.start()
            print_message(f"{self.name} was restarted")


async def _watch(nodes: Sequence[_Node], stop: asyncio.Event, changed: asyncio.Event) -> None:
    """Supervise the nodes until a signal arrives or none is running."""
    while not all(node.has_ended for node in nodes):
        await changed.wait()
        changed.clear()
        if stop.is_set():
            return
        for node in nodes:
            node.reconcile()
    print_message("no node is running")


def _stop_all(nodes: Sequence[_Node]) -> bool:
    """Stop the running nodes, and return whether all of them exited with 0."""
    alive = [node for node in nodes if node.process.returncode is None]
    for node in alive:
        node.stop()
    clean, deadline = True, time.monotonic() + _STOP_S
    for node in alive:
        process = node.process
        try:
            process.wait(deadline - time.monotonic())
        except subprocess.TimeoutExpired:
            print_message(f"{node.name} did not stop within {_STOP_S:.0f} s and is killed")
            process.kill()
            process.wait()
        if process.returncode != 0:
            print_message(f"{node.name} did not stop cleanly: {_describe_exit(process.returncode)}")
            clean = False
    return clean


def _describe_exit(code: int) -> str:
    """Describe an exit status."""
    if code < 0:
        return f"signal {signal.Signals(-code).name}"
    return f"exit code {code}"
