"""``kvnode dev``: a whole cluster on this machine."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Annotated

import typer

from kvnode.cli.children.dev_cluster import (
    AlreadyRunning,
    Plan,
    State,
    down_file,
    holding,
    make_certificates,
    names_in,
    running,
    supervise,
    urls,
    wake,
)
from kvnode.cli.connection import token_of_environment
from kvnode.cli.inputs import path
from kvnode.cli.output import Output, OutputOption, emit_json, emit_table, fail, finish, say
from kvnode.client import ClientTls, KvnodeClient, RaftPeer
from kvnode.errors import KvnodeError, PermissionDenied

app = typer.Typer(
    help="Run a whole cluster on this machine, one process per node.",
    epilog="Examples: kvnode dev · kvnode dev --nodes 5 --http-port 9500 · kvnode dev --tls · "
    "kvnode dev -- --log-level debug · kvnode dev stop kvnode-2 · kvnode dev start kvnode-2",
    invoke_without_command=True,
)

AGENT_FLAGS: ContextVar[tuple[str, ...]] = ContextVar("agent_flags")
"""The flags after ``--``, for every node; set by ``main`` before the rest is parsed."""
DEFAULT_DATA_DIR = Path("data")
_LEADER_S = 60.0
"""How long a new cluster may take to elect its first leader; usually two seconds."""
_STOP_S = 45.0
"""How long nodes may take to stop."""

_ANSWER_S = 5.0
"""After so long without an answer, a node counts as silent."""

DataDir = Annotated[
    Path,
    typer.Option(
        "--data-dir",
        help="Directory of all nodes; one sub-directory each.",
        file_okay=False,
        callback=path,
    ),
]


@app.callback()
def dev(
    context: typer.Context,
    nodes: Annotated[
        int | None,
        typer.Option(
            "--nodes",
            min=1,
            max=99,
            help="How many. Not given: as many as there are data of, else 3.",
        ),
    ] = None,
    data_dir: DataDir = DEFAULT_DATA_DIR,
    http_port: Annotated[
        int,
        typer.Option(
            "--http-port", min=1, max=65535, help="HTTP port of kvnode-0; kvnode-1 has the next."
        ),
    ] = 8500,
    peer_port: Annotated[
        int,
        typer.Option(
            "--peer-port", min=1, max=65535, help="Peer port of kvnode-0; kvnode-1 has the next."
        ),
    ] = 8300,
    tls: Annotated[
        bool,
        typer.Option(
            "--tls",
            help="HTTPS, TLS and a secret between the nodes, by an authority made in DIR/tls.",
        ),
    ] = False,
    detach: Annotated[
        bool,
        typer.Option("--detach", help="Run in the background; return once a leader is elected."),
    ] = False,
    to_files: Annotated[bool, typer.Option("--log-to-files", hidden=True)] = False,
) -> None:
    """Run a cluster until Ctrl-C: kvnode-0, kvnode-1, … on loopback, each a process of its own.

    Starting it again on the same directory finds the data again. What follows -- goes to every node
    (kvnode agent --help). A node that dies is reported; kvnode dev start brings it back.
    """
    if context.invoked_subcommand is not None:
        # kvnode dev --data-dir DIR stop means that directory, too.
        context.default_map = {context.invoked_subcommand: {"data_dir": data_dir}}
        return
    existing = names_in(data_dir)
    count = nodes or len(existing) or 3
    if len(existing) > 2 * count:
        say(
            f"{data_dir} holds data of {len(existing)} nodes: {count} of them cannot elect a leader"
        )
    plan = Plan(
        nodes=count,
        data_dir=data_dir.absolute(),
        http_port=http_port,
        peer_port=peer_port,
        tls=tls,
        agent_flags=AGENT_FLAGS.get(()),
    )
    if tls:
        try:
            make_certificates(plan)
        except OSError as error:
            fail(f"{error.filename or plan.tls_dir}: {error.strerror}")
    raise typer.Exit(_detached(plan) if detach else _foreground(plan, to_files=to_files))


Node = Annotated[str, typer.Argument(help="Its name, such as kvnode-2.")]


@app.command("start")
def start(
    node: Node, data_dir: DataDir = DEFAULT_DATA_DIR, output: OutputOption = Output.text
) -> None:
    """Start a node again that was stopped or has died, while the others run.

    Examples: kvnode dev start kvnode-2
    """
    state = running(data_dir)
    if state is None:
        fail(f"nothing is running on {data_dir}; kvnode dev starts all nodes")
    address, down = _place(state, data_dir, node)
    down.unlink(missing_ok=True)
    wake(state)
    deadline = time.monotonic() + _LEADER_S
    while not asyncio.run(_look([address], state.ca_file))[0]:
        if down.exists():
            fail(f"{node} has ended again: {down.read_text()}; its log says why")
        if time.monotonic() > deadline:
            fail(f"{node} does not answer")
        time.sleep(0.1)
    finish(output, f"{node} runs at {address}", started=[node])


@app.command("stop")
def stop(
    node: Annotated[
        str, typer.Argument(help="Stop this one alone, such as kvnode-2; not given: all.")
    ] = "",
    data_dir: DataDir = DEFAULT_DATA_DIR,
    output: OutputOption = Output.text,
) -> None:
    """Stop what runs on a directory, or one node of it; the data stay.

    Examples: kvnode dev stop · kvnode dev stop kvnode-2
    """
    state = running(data_dir)
    if state is None:
        finish(output, f"nothing is running on {data_dir}", stopped=[])
        return
    if node:
        _, down = _place(state, data_dir, node)
        down.touch()
        wake(state)
        _wait_until(lambda: down.read_text() != "", f"{node} still runs")
        shown = f"{node} is stopped; kvnode dev start {node} starts it again"
        finish(output, shown, stopped=[node])
        return
    os.kill(state.pid, signal.SIGTERM)
    _wait_until(lambda: running(data_dir) is None, f"still running: process {state.pid}")
    finish(output, f"stopped; the data are in {data_dir}", stopped=list(state.names))


def _place(state: State, data_dir: Path, node: str) -> tuple[str, Path]:
    """Return a node's address, and the file that keeps it from running."""
    if node not in state.names:
        fail(f"there is no {node}, but {', '.join(state.names)}", code=2)
    return state.urls[state.names.index(node)], down_file(data_dir, node)


def _wait_until(done: Callable[[], bool], late: str) -> None:
    deadline = time.monotonic() + _STOP_S
    while not done():
        if time.monotonic() > deadline:
            fail(f"{late} after {_STOP_S:g} s")
        time.sleep(0.05)


@app.command("status")
def status(data_dir: DataDir = DEFAULT_DATA_DIR, output: OutputOption = Output.text) -> None:
    """Show what runs on a directory: leader, voter, learner, dead, or silent while it is starting or paused.

    Exit code 1 when nobody leads.
    """
    state = running(data_dir)
    if state is None:
        fail(f"nothing is running on {data_dir}")
    answering, peers = asyncio.run(_look(state.urls, state.ca_file))
    rows = [
        (name, address, _role(name, peers) if address in answering else _fate(data_dir, name))
        for name, address in zip(state.names, state.urls, strict=True)
    ]
    if output is Output.json:
        emit_json([dict(zip(("name", "url", "role"), row, strict=True)) for row in rows])
    else:
        emit_table(("name", "url", "role"), rows)
    raise typer.Exit(0 if any(role == "leader" for _, _, role in rows) else 1)


def _fate(data_dir: Path, name: str) -> str:
    """Say why a node does not answer."""
    return "dead" if down_file(data_dir, name).exists() else "silent"


def _role(name: str, peers: tuple[RaftPeer, ...]) -> str:
    for peer in peers:
        if peer.name == name:
            return "leader" if peer.leader else "voter" if peer.voter else "learner"
    return "-"


def _foreground(plan: Plan, *, to_files: bool) -> int:
    async def run() -> int:
        announcer: list[asyncio.Task[None]] = []

        def ready() -> None:
            announcer.append(asyncio.create_task(_announce(plan), name="announce"))

        try:
            return await supervise(plan, say, ready, to_files=to_files)
        finally:
            for task in announcer:
                task.cancel()

    try:
        with holding(plan):
            _check_ports(plan)
            return asyncio.run(run())
    except AlreadyRunning as error:
        say(f"kvnode dev: {error}; kvnode dev stop ends it")
        return 1


def _check_ports(plan: Plan) -> None:
    """End here when another program has a port: the nodes would wait for each other in vain."""
    if any("port" in flag for flag in plan.agent_flags):
        return  # they have others
    for first in (plan.http_port, plan.peer_port):
        for port in range(first, first + plan.nodes):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("127.0.0.1", port))
                except (OSError, OverflowError) as error:
                    why = getattr(error, "strerror", None) or error
                    fail(f"port {port}: {why}; --http-port and --peer-port take others")


async def _announce(plan: Plan) -> None:
    """Print addresses and next steps once there is a leader."""
    leader = await _leader(urls(plan), plan.ca_file)
    _say_where(urls(plan), plan.data_dir, leader, plan.ca_file)


def _detached(plan: Plan) -> int:
    """Start a supervisor in a session of its own, or the nodes that are down; wait for a leader."""
    state = running(plan.data_dir)
    if state is not None:
        down = [name for name in state.names if down_file(plan.data_dir, name).exists()]
        again = f"; starting {', '.join(down)} again" if down else ""
        say(f"already running on {plan.data_dir}{again}")
        for name in down:
            down_file(plan.data_dir, name).unlink(missing_ok=True)
        wake(state)
        try:
            leader = asyncio.run(asyncio.wait_for(_leader(state.urls, state.ca_file), _LEADER_S))
        except TimeoutError:
            fail(f"no leader was elected; the logs are {plan.data_dir}/*.log")
        _say_where(state.urls, plan.data_dir, leader, state.ca_file)
        return 0
    _check_ports(plan)
    plan.data_dir.mkdir(parents=True, exist_ok=True)
    log = plan.data_dir / "dev.log"
    command = [
        sys.executable, "-m", "kvnode", "dev", "--log-to-files",
        f"--nodes={plan.nodes}", f"--data-dir={plan.data_dir}",
        f"--http-port={plan.http_port}", f"--peer-port={plan.peer_port}",
        *(["--tls"] if plan.tls else []),
    ]  # fmt: skip
    with log.open("ab") as sink:
        supervisor = subprocess.Popen(
            [*command, "--", *plan.agent_flags],
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            start_new_session=True,
        )
    leader = asyncio.run(_leader_while(supervisor, urls(plan), plan.ca_file))
    if not leader:
        with suppress(ProcessLookupError):
            supervisor.terminate()
        supervisor.wait()
        say(f"kvnode dev: no leader was elected; the logs are {plan.data_dir}/*.log")
        for ordinal in range(plan.nodes):
            say(_last_line(plan.data_dir / f"kvnode-{ordinal}.log"))
        return 1
    supervisor.returncode = 0  # it outlives this process on purpose: Popen must not warn about it
    _say_where(urls(plan), plan.data_dir, leader, plan.ca_file)
    say(f"logs: {plan.data_dir}/*.log; kvnode dev stop --data-dir {plan.data_dir} ends it")
    return 0


def _last_line(log: Path) -> str:
    """Return a node's name and the last line of its log."""
    try:
        lines = log.read_text(errors="replace").splitlines()
    except OSError:
        lines = []
    return f"{log.stem}: {lines[-1] if lines else 'it said nothing'}"


async def _leader_while(
    supervisor: subprocess.Popen[bytes], addresses: Sequence[str], ca_file: str
) -> str:
    """Wait for a leader, but not longer than the supervisor lives or ``_LEADER_S``."""
    search = asyncio.create_task(_leader(addresses, ca_file))
    deadline = time.monotonic() + _LEADER_S
    while not search.done() and supervisor.poll() is None and time.monotonic() < deadline:
        await asyncio.wait({search}, timeout=0.1)
    if search.done():
        return search.result()
    search.cancel()
    return ""


async def _leader(addresses: Sequence[str], ca_file: str) -> str:
    """Wait until there is a leader; return its name."""
    tls = ClientTls(ca_file=ca_file)
    while True:
        for ordinal, address in enumerate(addresses):
            async with KvnodeClient(address, timeout_s=1.0, tls=tls, patient=False) as client:
                with suppress(KvnodeError):
                    await client.requester.ask("GET", "/health/leader", safe=True)
                    return f"kvnode-{ordinal}"
        await asyncio.sleep(0.1)


async def _look(addresses: Sequence[str], ca_file: str) -> tuple[list[str], tuple[RaftPeer, ...]]:
    """Return which nodes answer, and the Raft group as the first that knows a leader sees it."""
    tls, token = ClientTls(ca_file=ca_file), token_of_environment()

    async def ask(address: str) -> tuple[RaftPeer, ...] | None:
        async with KvnodeClient(
            address, timeout_s=_ANSWER_S, tls=tls, token=token, patient=False
        ) as client:
            try:
                await client.requester.ask("GET", "/health/live", safe=True)
            except KvnodeError:
                return None
            with suppress(KvnodeError):
                try:
                    return await client.raft_peers(stale=True)
                except PermissionDenied:  # the group is hidden, who leads is not
                    return await _itself_if_leader(client)
            return ()

    seen = await asyncio.gather(*map(ask, addresses))
    answering = [
        address for address, peers in zip(addresses, seen, strict=True) if peers is not None
    ]
    groups = (peers for peers in seen if peers and any(peer.leader for peer in peers))
    return answering, next(groups, ())


async def _itself_if_leader(client: KvnodeClient) -> tuple[RaftPeer]:
    """Return the node that is asked.

    Raises:
        KvnodeError: It does not lead.
    """
    deadline = asyncio.get_running_loop().time() + 1.0
    reply = await client.requester.ask("GET", "/health/leader", safe=True, deadline=deadline)
    name = reply.headers["X-Kvnode-Node"]
    return (RaftPeer(name=name, node_id="", address="", leader=True, voter=True, last_index=0),)


def _say_where(addresses: Sequence[str], data_dir: Path, leader: str, ca_file: str) -> None:
    first, curl = addresses[0], f"curl --cacert {ca_file}" if ca_file else "curl"
    lines = [
        f"{len(addresses)} node{'s' * (len(addresses) > 1)}, {leader} leads, data in {data_dir}:"
    ]
    lines += [f"  kvnode-{i}  {address}" for i, address in enumerate(addresses)]
    lines += [
        f"web page: {first}/ui/",
        "try:",
        f"  {curl} -X POST -d hello {first}/kv/greeting",
        f"  {curl} {addresses[-1]}/kv/greeting",
        f"  {curl} {first}/pods",
    ]
    if ca_file:
        lines.append(f"  KVNODE_CACERT={ca_file} kvnode members --http-addr {first}")
    say("\n".join(lines))
