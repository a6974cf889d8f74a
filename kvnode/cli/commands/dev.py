"""``kvnode dev``: runs a development cluster on this machine."""

import asyncio
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from kvnode.cli.children.dev_cluster import (
    TOKEN_FILE,
    AlreadyRunning,
    DevClusterPlan,
    DevClusterState,
    down_file,
    lock_directory,
    make_certificates,
    make_token,
    node_names_in,
    read_token,
    running_cluster,
    state_of,
    supervise,
    urls,
    wake,
)
from kvnode.cli.inputs import path
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    emit_text,
    fail,
    finish,
    print_message,
)
from kvnode.client import ClientTls, KvnodeClient, RaftPeer
from kvnode.client.environment import Environment
from kvnode.common.paths import exists
from kvnode.errors import KvnodeError, PermissionDenied

app = typer.Typer(
    help="Run a development cluster on this machine, one process per node.",
    epilog="Examples: kvnode dev · kvnode dev --nodes 5 --http-port 9500 · kvnode dev --secure · "
    "kvnode dev -- --log-level debug · kvnode dev stop kvnode-2 · kvnode dev start kvnode-2",
    invoke_without_command=True,
)

AGENT_FLAGS: ContextVar[tuple[str, ...]] = ContextVar("agent_flags")
"""The flags after ``--``, which every node gets. ``main`` sets them before typer parses the rest."""
DEFAULT_DATA_DIR = Path("data")
_DNS_PORT = 8600
_LEADER_S = 60.0
"""Timeout for the first leader election, which usually takes two seconds."""
_STOP_S = 45.0
"""Timeout for stopping nodes."""

_PROBE_TIMEOUT_S = 5.0
"""A node that does not respond within this time is shown as silent."""

DataDir = Annotated[
    Path,
    typer.Option(
        "--data-dir",
        help="Data directory of the cluster, with one subdirectory per node.",
        file_okay=False,
        callback=path,
    ),
]


def _port_option(flag: str, kind: str, more: str = "", *, least: int = 1) -> Any:
    text = f"{kind} port of kvnode-0; the other nodes use the following ports.{more}"
    return typer.Option(flag, min=least, max=65535, help=text)


@app.callback()
def dev(
    context: typer.Context,
    nodes: Annotated[
        int | None,
        typer.Option(
            "--nodes",
            min=1,
            max=99,
            help="Number of nodes. Default: the number found in the data directory, or 3.",
        ),
    ] = None,
    data_dir: DataDir = DEFAULT_DATA_DIR,
    http_port: Annotated[int, _port_option("--http-port", "HTTP")] = 8500,
    peer_port: Annotated[int, _port_option("--peer-port", "Peer")] = 8300,
    dns_port: Annotated[
        int | None,
        _port_option(
            "--dns-port", "DNS", f" -1 disables DNS. Default: {_DNS_PORT} if it is free.", least=-1
        ),
    ] = None,
    tls: Annotated[
        bool,
        typer.Option(
            "--tls",
            help="Enable HTTPS, peer TLS and a peer secret, with a CA created in DIR/tls.",
        ),
    ] = False,
    secure: Annotated[
        bool,
        typer.Option(
            "--secure",
            help="Like --tls, and enable ACLs that deny by default. Prints the variables to export. "
            "The data directory stays secure at later starts.",
        ),
    ] = False,
    detach: Annotated[
        bool,
        typer.Option("--detach", help="Run in the background; return once a leader is elected."),
    ] = False,
    to_files: Annotated[bool, typer.Option("--log-to-files", hidden=True)] = False,
) -> None:
    """Run a cluster until Ctrl-C, with one process per node (kvnode-0, kvnode-1 and so on) on loopback.

    The data survives a restart with the same directory. Flags after -- are passed to every node (see
    kvnode agent --help). A node that dies is reported, and kvnode dev start restarts it.
    """
    if context.invoked_subcommand is not None:
        # Make `kvnode dev --data-dir DIR stop` pass the directory to the subcommand.
        context.default_map = {context.invoked_subcommand: {"data_dir": data_dir}}
        return
    existing = node_names_in(data_dir)
    count = nodes or len(existing) or 3
    if len(existing) > 2 * count:
        print_message(
            f"{data_dir} holds the data of {len(existing)} nodes; {count} of them cannot elect a "
            "leader"
        )
    running = running_cluster(data_dir)
    if secure and running and not running.token_file:
        fail(f"a cluster without ACLs is running on {data_dir}; stop it first with kvnode dev stop")
    if tls and running and not running.ca_file:
        fail(f"a cluster without TLS is running on {data_dir}; stop it first with kvnode dev stop")
    secure = secure or exists(data_dir / TOKEN_FILE)
    plan = DevClusterPlan(
        nodes=count,
        data_dir=data_dir.absolute(),
        http_port=http_port,
        peer_port=peer_port,
        tls=tls or secure,
        acls=secure,
        agent_flags=AGENT_FLAGS.get(()),
    )
    if running is None:
        plan = replace(plan, dns_port=_choose_dns_port(plan, dns_port))
    if plan.tls:
        try:
            make_certificates(plan)
            if secure:
                make_token(plan)
        except OSError as error:
            fail(f"{error.filename or plan.tls_dir}: {error.strerror}")
    if detach:
        raise typer.Exit(_detached(plan, is_dns_optional=dns_port is None))
    raise typer.Exit(_foreground(plan, to_files=to_files))


Node = Annotated[str, typer.Argument(help="Name of the node, such as kvnode-2.")]


@app.command("start")
def start(
    node: Node, data_dir: DataDir = DEFAULT_DATA_DIR, output: OutputOption = Output.text
) -> None:
    """Restart a stopped or dead node of a running cluster.

    Examples: kvnode dev start kvnode-2
    """
    state = running_cluster(data_dir)
    if state is None:
        fail(f"nothing is running on {data_dir}; kvnode dev starts all nodes")
    address, down = _locate(state, data_dir, node)
    down.unlink(missing_ok=True)
    wake(state)
    deadline = time.monotonic() + _LEADER_S
    while not asyncio.run(_probe([address], state.ca_file))[0]:
        if exists(down):
            fail(f"{node} exited again: {down.read_text()}; see its log")
        if time.monotonic() > deadline:
            fail(f"{node} does not respond")
        time.sleep(0.1)
    finish(output, f"{node} runs at {address}", started=[node])


@app.command("stop")
def stop(
    node: Annotated[
        str, typer.Argument(help="Node to stop, such as kvnode-2. Default: all nodes.")
    ] = "",
    data_dir: DataDir = DEFAULT_DATA_DIR,
    output: OutputOption = Output.text,
) -> None:
    """Stop the cluster or one of its nodes. The data is kept.

    Examples: kvnode dev stop · kvnode dev stop kvnode-2
    """
    state = running_cluster(data_dir)
    if state is None:
        finish(output, f"nothing is running on {data_dir}", stopped=[])
        return
    if node:
        _, down = _locate(state, data_dir, node)
        down.touch()
        wake(state)
        _wait_until(lambda: down.read_text() != "", f"{node} is still running")
        shown = f"{node} is stopped; kvnode dev start {node} starts it again"
        finish(output, shown, stopped=[node])
        return
    os.kill(state.pid, signal.SIGTERM)
    _wait_until(lambda: running_cluster(data_dir) is None, f"still running: process {state.pid}")
    finish(output, f"stopped; the data is in {data_dir}", stopped=list(state.names))


def _locate(state: DevClusterState, data_dir: Path, node: str) -> tuple[str, Path]:
    """Return a node's address, and the path of the marker file that keeps it stopped."""
    if node not in state.names:
        fail(f"no such node: {node}; the nodes are {', '.join(state.names)}", code=2)
    return state.urls[state.names.index(node)], down_file(data_dir, node)


def _wait_until(done: Callable[[], bool], late: str) -> None:
    deadline = time.monotonic() + _STOP_S
    while not done():
        if time.monotonic() > deadline:
            fail(f"{late} after {_STOP_S:g} s")
        time.sleep(0.05)


@app.command("status")
def status(data_dir: DataDir = DEFAULT_DATA_DIR, output: OutputOption = Output.text) -> None:
    """Print the state of each node: leader, follower, dead, or silent (starting or paused).

    In JSON, a follower is a voter or a learner. Exits with 1 if there is no leader.
    """
    state = running_cluster(data_dir)
    if state is None:
        fail(f"nothing is running on {data_dir}")
    responding, peers = asyncio.run(_probe(state.urls, state.ca_file, read_token(state.token_file)))
    rows = []
    for name, address in zip(state.names, state.urls, strict=True):
        unresponsive = "dead" if exists(down_file(data_dir, name)) else "silent"
        rows.append((name, address, _role(name, peers) if address in responding else unresponsive))
    if output is Output.json:
        emit_json([dict(zip(("name", "url", "role"), row, strict=True)) for row in rows])
    else:
        shown = {"voter": "follower", "learner": "follower"}
        emit_table(("name", "url", "role"), [(*row[:2], shown.get(row[2], row[2])) for row in rows])
    raise typer.Exit(0 if any(role == "leader" for _, _, role in rows) else 1)


def _role(name: str, peers: tuple[RaftPeer, ...]) -> str:
    for peer in peers:
        if peer.name == name:
            return "leader" if peer.leader else "voter" if peer.voter else "learner"
    return "-"


def _foreground(plan: DevClusterPlan, *, to_files: bool) -> int:
    async def run() -> int:
        # The task first runs once all nodes have been started.
        announcer = asyncio.create_task(_announce(plan), name="announce")
        try:
            return await supervise(plan, to_files=to_files)
        finally:
            announcer.cancel()

    try:
        with lock_directory(plan):
            _check_ports(plan)
            return asyncio.run(run())
    except AlreadyRunning as error:
        print_message(f"kvnode dev: {error}; stop it with kvnode dev stop")
        return 1


def _check_ports(plan: DevClusterPlan) -> None:
    """Exit if a port is in use. Otherwise the other nodes would wait for the failed one forever."""
    if any("port" in flag for flag in plan.agent_flags):
        return  # the flags override the planned ports
    for first in (plan.http_port, plan.peer_port):
        for port in range(first, first + plan.nodes):
            if why := _bind_error(port, socket.SOCK_STREAM):
                fail(f"port {port}: {why}; choose others with --http-port and --peer-port")


def _choose_dns_port(plan: DevClusterPlan, requested: int | None) -> int:
    """Return the DNS port of the first node, or -1. Exit if a requested port is in use."""
    if requested == 0:
        fail("--dns-port must be a port number, or -1 to disable DNS", code=2)
    # These flags choose another port, or disable DNS by default.
    is_overridden = any(
        re.match("--?(dns-port|tls-verify-clients)", flag) for flag in plan.agent_flags
    )
    if requested == -1 or (requested is None and is_overridden):
        return -1
    first = requested or _DNS_PORT
    for port in range(first, first + plan.nodes):
        if any(0 <= port - other < plan.nodes for other in (plan.http_port, plan.peer_port)):
            why = "it is an HTTP or peer port of this cluster"
        else:
            why = _bind_error(port, socket.SOCK_STREAM) or _bind_error(port, socket.SOCK_DGRAM)
        if why:
            message = f"port {port}: {why}; choose another with --dns-port"
            if requested:
                fail(message)
            print_message(f"DNS is off; {message}")
            return -1
    return first


def _bind_error(port: int, kind: int) -> str:
    """Return the reason why a loopback port cannot be bound, or an empty string if it is free."""
    with socket.socket(type=kind) as probe:
        if kind == socket.SOCK_STREAM:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except (OSError, OverflowError) as error:
            return str(getattr(error, "strerror", None) or error)
    return ""


async def _announce(plan: DevClusterPlan) -> None:
    """Print addresses and next steps once there is a leader."""
    leader = await _leader(urls(plan), plan.ca_file)
    _print_addresses(state_of(plan), plan.data_dir, leader)


def _detached(plan: DevClusterPlan, *, is_dns_optional: bool) -> int:
    """Start a detached supervisor, or restart the stopped nodes of a running one. Wait for a leader."""
    state = running_cluster(plan.data_dir)
    if state is not None:
        down = [name for name in state.names if exists(down_file(plan.data_dir, name))]
        again = f"; starting {', '.join(down)} again" if down else ""
        print_message(f"already running on {plan.data_dir}{again}")
        print_message("it keeps its options; to change them, stop it first with kvnode dev stop")
        for name in down:
            down_file(plan.data_dir, name).unlink(missing_ok=True)
        wake(state)
        try:
            leader = asyncio.run(asyncio.wait_for(_leader(state.urls, state.ca_file), _LEADER_S))
        except TimeoutError:
            fail(f"no leader was elected; the logs are {plan.data_dir}/*.log")
        _print_addresses(state, plan.data_dir, leader)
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
    # The default port may be taken by the time the supervisor starts, which must not stop it.
    if not is_dns_optional or plan.dns_port < 0:
        command.append(f"--dns-port={plan.dns_port}")
    with log.open("ab") as sink:
        supervisor = subprocess.Popen(
            [*command, "--", *plan.agent_flags],
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            start_new_session=True,
        )
    leader = asyncio.run(_wait_for_leader_or_exit(supervisor, urls(plan), plan.ca_file))
    if not leader:
        with suppress(ProcessLookupError):
            supervisor.terminate()
        supervisor.wait()
        print_message(f"kvnode dev: no leader was elected; the logs are {plan.data_dir}/*.log")
        for ordinal in range(plan.nodes):
            print_message(_last_line(plan.data_dir / f"kvnode-{ordinal}.log"))
        return 1
    supervisor.returncode = 0  # it outlives this process on purpose, so Popen must not warn
    _print_addresses(running_cluster(plan.data_dir) or state_of(plan), plan.data_dir, leader)
    print_message(
        f"logs: {plan.data_dir}/*.log; to stop: kvnode dev stop --data-dir {plan.data_dir}"
    )
    return 0


def _last_line(log: Path) -> str:
    """Return a node's name and the last line of its log."""
    try:
        lines = log.read_text(errors="replace").splitlines()
    except OSError:
        lines = []
    return f"{log.stem}: {lines[-1] if lines else 'no output'}"


async def _wait_for_leader_or_exit(
    supervisor: subprocess.Popen[bytes], addresses: Sequence[str], ca_file: str
) -> str:
    """Wait for a leader. Return an empty name if the supervisor exits or ``_LEADER_S`` passes."""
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
            async with KvnodeClient(
                address, timeout_s=1.0, tls=tls, token="", patient=False
            ) as client:
                with suppress(KvnodeError):
                    await client.requester.request("GET", "/health/leader", safe=True, retry=False)
                    return f"kvnode-{ordinal}"
        await asyncio.sleep(0.05)


async def _probe(
    addresses: Sequence[str], ca_file: str, token: str = ""
) -> tuple[list[str], tuple[RaftPeer, ...]]:
    """Return the responding addresses, and the Raft peers from the first node that knows a leader."""
    tls = ClientTls(ca_file=ca_file)
    # A token file is ignored, because it usually belongs to another cluster or does not exist yet.
    token = token or Environment({"token_file": ""}).token()
    token = token or os.environ.get("KVNODE_ACL_INITIAL_MANAGEMENT", "")

    async def probe_node(address: str) -> tuple[RaftPeer, ...] | None:
        async with KvnodeClient(
            address, timeout_s=_PROBE_TIMEOUT_S, tls=tls, token=token, patient=False
        ) as client:
            try:
                await client.requester.request("GET", "/health/live", safe=True)
            except KvnodeError:
                return None
            with suppress(KvnodeError):
                try:
                    return await client.raft_peers(stale=True)
                except PermissionDenied:  # ACLs hide the peer list, but not who the leader is
                    return await _itself_if_leader(client)
            return ()

    results = await asyncio.gather(*map(probe_node, addresses))
    responding = [
        address for address, peers in zip(addresses, results, strict=True) if peers is not None
    ]
    groups = (peers for peers in results if peers and any(peer.leader for peer in peers))
    return responding, next(groups, ())


async def _itself_if_leader(client: KvnodeClient) -> tuple[RaftPeer]:
    """Return the queried node as the only peer.

    Raises:
        KvnodeError: The node is not the leader.
    """
    deadline = asyncio.get_running_loop().time() + 1.0
    reply = await client.requester.request("GET", "/health/leader", safe=True, deadline=deadline)
    name = reply.headers["X-Kvnode-Node"]
    return (RaftPeer(name=name, node_id="", address="", leader=True, voter=True, last_index=0),)


def _print_addresses(state: DevClusterState, data_dir: Path, leader: str) -> None:
    """Print addresses and next steps. With ACLs, print the variables on stdout, for ``eval``."""
    addresses, ca_file, dns_port = state.urls, state.ca_file, state.dns_port
    first, curl = addresses[0], f"curl --cacert {ca_file}" if ca_file else "curl"
    lines = [
        f"{len(addresses)} node{'s' * (len(addresses) > 1)}, {leader} leads, data in {data_dir}:"
    ]
    lines += [f"  kvnode-{i}  {address}" for i, address in enumerate(addresses)]
    lines.append(f"build: {'compiled' if state.is_compiled else 'interpreted'}")
    lines.append(f"web UI: {first}/ui/")
    if state.token_file:
        lines.append(
            "TLS, a peer secret and default-deny ACLs are on. Export these, then run kvnode status:"
        )
        print_message("\n".join(lines))
        variables = {"HTTP_ADDR": first, "CACERT": ca_file, "HTTP_TOKEN_FILE": state.token_file}
        emit_text("".join(f"export KVNODE_{k}={shlex.quote(v)}\n" for k, v in variables.items()))
        return
    lines += [
        "try:",
        f"  {curl} -X POST -d hello {first}/kv/greeting",
        f"  {curl} {addresses[-1]}/kv/greeting",
        f"  {curl} {first}/pods",
    ]
    if dns_port > 0:
        lines.append(f"  dig @127.0.0.1 -p {dns_port} consul.service.consul SRV")
    if ca_file:
        lines.append(f"  KVNODE_CACERT={ca_file} kvnode status --http-addr {first}")
    print_message("\n".join(lines))
