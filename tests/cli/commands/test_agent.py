"""``kvnode agent`` as a process: startup, startup errors and shutdown."""

import json
import re
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvnode.cli.container_probe import probe, settings_of
from kvnode.common.process import signals
from tests.support.certificates import Files
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S, block_until, fetch

pytestmark = pytest.mark.slow

Start = Callable[..., Any]
PORTS = ("--http-port=0", "--peer-port=0", "--dns-port=0", "--bind=127.0.0.1")


def put(url: str, key: str, value: bytes) -> None:
    request = urllib.request.Request(f"{url}/v1/kv/{key}", data=value, method="PUT")
    with urllib.request.urlopen(request, timeout=HANG_S) as response:
        assert response.read() == b"true"


def get(url: str, key: str) -> bytes:
    with urllib.request.urlopen(f"{url}/kv/{key}", timeout=HANG_S) as response:
        data: bytes = response.read()
        return data


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_data_survives_every_kind_of_shutdown(
    number: signal.Signals, start: Start, tmp_path: Path
) -> None:
    """An acknowledged write is durable, and a graceful shutdown exits with 0."""
    flags = (f"--data-dir={tmp_path / 'd'}", "--bootstrap", "--node-name=n1", *PORTS)
    node = start(*flags)
    put(node.ready(), "k", b"kept")
    node.signal(number)
    assert node.process.wait(HANG_S) == (-9 if number is signal.SIGKILL else 0)
    again = start(*flags)
    assert get(again.ready(), "k") == b"kept"
    assert again.event("node_started")["boot"] == 2


@pytest.fixture
def leaderless(start: Start, refusing: str) -> Any:
    """A node that never gets a leader, so a write blocks for ``--leader-wait-s``."""
    return start(
        "--data-dir=d", "--node-name=n1", "--bootstrap-expect=3", f"--retry-join={refusing}",
        *PORTS, "--leader-wait-s=60",
    )  # fmt: skip


def hold_a_write(node: Any) -> socket.socket:
    """Send a write that blocks, and return its connection."""
    address = node.url.removeprefix("http://")
    host, _, port = address.partition(":")
    connection = socket.create_connection((host, int(port)), timeout=HANG_S)
    connection.sendall(b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nhalf")
    # The request for the metrics is in progress too.
    several = re.compile(r"^kvnode_http_requests_in_progress (?![01]\b)", re.MULTILINE)
    block_until(lambda: several.search(fetch(f"http://{address}/metrics")), "a pending request")
    return connection


def test_second_signal_exits_immediately(leaderless: Any) -> None:
    """The first signal waits for pending requests."""
    node = leaderless
    with hold_a_write(node):
        node.process.send_signal(signal.SIGTERM)
        node.event("node_stopping")
        assert node.stop() == 1
    assert node.event("stopped_at_once")["signal"] == "SIGTERM"


@pytest.mark.integration
def test_signal_during_startup_is_deferred(start: Start) -> None:
    """Signals are blocked across exec, as when a node restarts itself, so the shutdown is still
    graceful.
    """
    with signals.held():
        node = start("-dev", *PORTS, python=())
        node.process.send_signal(signal.SIGTERM)
    assert node.process.wait(HANG_S) == 0
    node.event("node_started")
    node.event("node_stopped")


@pytest.mark.integration
def test_reload_during_startup_is_deferred(start: Start) -> None:
    with signals.held():
        node = start("-dev", *PORTS, python=())
        node.process.send_signal(signal.SIGHUP)
    node.event("settings_reloaded")
    put(node.ready(), "k", b"v")


def test_pending_request_gets_a_response_before_shutdown(leaderless: Any) -> None:
    """The client gets a definite error instead of a broken connection."""
    node = leaderless
    with hold_a_write(node) as connection:
        node.process.send_signal(signal.SIGTERM)
        response = connection.recv(65536)
    assert response.startswith(b"HTTP/1.1 500")
    assert (
        b'this node is shutting down; retry on another node, as after "No cluster leader"'
        in response
    )
    assert node.process.wait(HANG_S) == 0


def test_the_metrics_show_disk_memory_and_peers(start: Start) -> None:
    node = start("-dev", *PORTS)
    url = node.ready()
    put(url, "k", b"v")
    with urllib.request.urlopen(f"{url}/metrics", timeout=HANG_S) as response:
        text = response.read().decode()
    values = dict(line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))
    assert float(values["kvnode_log_syncs_total"]) >= 1
    assert float(values["kvnode_loop_cpu_seconds_total"]) > 0
    assert float(values["kvnode_volume_free_bytes"]) > 0
    for part in ("log", "write_buffers", "block_cache", "tables"):
        assert float(values[f'kvnode_memory_bytes{{part="{part}"}}']) >= 0
    assert values["kvnode_peers_refused_total"] == "0.0"


@pytest.mark.integration
def test_python_without_assertions_is_rejected(start: Start, tmp_path: Path) -> None:
    """RC-75: assertions are the last defence against corrupting data."""
    node = start("-dev", *PORTS, python=("-O",))
    assert node.process.wait(HANG_S) == 2
    assert "python -O" in node.log.read_text()


@pytest.mark.parametrize("flag", ["--http-port", "--peer-port"])
def test_port_in_use_exits_with_1_and_names_the_flag(flag: str, start: Start) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        node = start("-dev", *PORTS, f"{flag}={port}")
        assert node.process.wait(HANG_S) == 1
        error = node.event("node_cannot_start")["error"]
    assert error == f"{flag}: cannot listen on 127.0.0.1:{port}: Address already in use"


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize(
    ("hosts", "answering"),
    [("127.0.0.1 127.0.0.2", ("127.0.0.1", "127.0.0.2")), ("::", ("127.0.0.1", "::1"))],
)
@pytest.mark.integration
def test_node_listens_on_every_client_address(
    hosts: str, answering: tuple[str, ...], tls: bool, start: Start, tmp_path: Path
) -> None:
    """As in Consul, ``::`` includes IPv4, for the peer port too."""
    files = Files(tmp_path)
    files.issue()
    flags = (
        f"--tls-cert-file={files.cert}", f"--tls-key-file={files.key}", f"--tls-ca-file={files.ca}"
    )  # fmt: skip
    bind = "--bind=::" if hosts == "::" else "--bind=127.0.0.1"
    advertise = "--advertise=localhost"
    node = start("-dev", *PORTS, bind, advertise, f"--client={hosts}", *(flags if tls else ()))
    port = node.event("node_started")["http_address"].rpartition(":")[2]
    peer_port = node.event("node_started")["peer_address"].rpartition(":")[2]
    for host in answering:
        for each in (port, peer_port) if hosts == "::" else (port,):
            with socket.create_connection((host, int(each)), timeout=HANG_S):
                pass


@pytest.mark.integration
@pytest.mark.parametrize("tls", [False, True])
def test_container_probe_follows_the_settings_of_the_node(
    start: Start, tmp_path: Path, tls: bool
) -> None:
    files, (port,) = Files(tmp_path), free_ports(1)
    files.issue()
    settings = {"http_port": port, "client": "127.0.0.2"}
    if tls:
        paths = {"tls_cert_file": files.cert, "tls_key_file": files.key, "tls_ca_file": files.ca}
        settings |= paths | {"tls_verify_clients": True}
    (tmp_path / "node.json").write_text(json.dumps(settings, default=str))
    node = start("-dev", *PORTS[1:], f"--config-file={tmp_path / 'node.json'}", python=())
    node.event("node_started")
    assert settings_of(Path("/proc/self")) is None
    config = settings_of(Path(f"/proc/{node.process.pid}"))
    assert config is not None
    block_until(lambda: probe(config, "live") == probe(config, "ready") == "")
    assert node.stop() == 0
    assert "refused" in probe(config, "live")


def test_one_process_per_directory(start: Start, tmp_path: Path) -> None:
    """RC-52. The first process is not disturbed."""
    flags = (f"--data-dir={tmp_path / 'd'}", "--bootstrap", "--node-name=n1", *PORTS)
    first = start(*flags)
    url = first.ready()
    second = start(*flags)
    assert second.process.wait(HANG_S) == 1
    assert "advice" in second.event("node_cannot_start")
    put(url, "k", b"v")


def test_data_directory_of_another_node_is_rejected(start: Start, tmp_path: Path) -> None:
    flags = (f"--data-dir={tmp_path / 'd'}", "--bootstrap", *PORTS)
    first = start(*flags, "--node-name=n1")
    first.ready()
    assert first.stop() == 0
    second = start(*flags, "--node-name=n2")
    assert second.process.wait(HANG_S) == 1


def test_invalid_join_address_exits_with_2(start: Start) -> None:
    node = start("-dev", *PORTS, "--retry-join=a b")
    assert node.process.wait(HANG_S) == 2
    assert "retry-join" in node.event("settings_refused")["error"]


@pytest.mark.integration
def test_sighup_reloads_the_log_level(start: Start, tmp_path: Path) -> None:
    file = tmp_path / "c.json"
    file.write_text('{"log_level": "warn"}')
    node = start("-dev", *PORTS, f"--config-file={file}", f"--pid-file={tmp_path / 'pid'}")
    # Only warnings are logged so far, so wait for the pid file and the signal handler instead.
    pid = tmp_path / "pid"
    block_until(lambda: pid.exists() and pid.read_text().strip() == str(node.process.pid))
    wait_for_signal_handler(node.process.pid)
    assert node.events() == []
    file.write_text('{"log_level": "info"}')
    node.process.send_signal(signal.SIGHUP)
    assert node.event("settings_reloaded")["log_level"] == "info"
    file.write_text('{"log_level": "loud"}')
    node.process.send_signal(signal.SIGHUP)
    assert "loud" in node.event("reload_refused")["error"]
    assert node.stop() == 0
    assert not (tmp_path / "pid").exists()


@pytest.mark.integration
def test_sighup_reloads_the_rate_limits(start: Start, tmp_path: Path) -> None:
    file = tmp_path / "c.json"
    file.write_text("{}")
    node = start("-dev", *PORTS, f"--config-file={file}")
    url = node.ready()
    file.write_text('{"client_requests_mode": "enforcing", "client_writes_per_s": 0.001}')
    node.process.send_signal(signal.SIGHUP)
    node.event("settings_reloaded")
    put(url, "k", b"v")
    with pytest.raises(urllib.error.HTTPError, match="429") as raised:
        put(url, "k", b"v")
    raised.value.close()


def wait_for_signal_handler(pid: int) -> None:
    """Wait until the process handles SIGHUP. Before that, the signal would terminate it."""

    def is_caught() -> bool:
        status = Path(f"/proc/{pid}/status").read_text()
        caught = next(line for line in status.splitlines() if line.startswith("SigCgt"))
        return bool(int(caught.split()[1], 16) & 1 << (signal.SIGHUP - 1))

    block_until(is_caught)


def test_configuration_of_a_consul_test_suite_starts_a_node(start: Start, tmp_path: Path) -> None:
    """The file has many Consul keys that have no effect in kvnode."""
    document = {
        "node_name": "suite", "node_id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e",
        "data_dir": str(tmp_path / "d"), "server": True, "bootstrap": True, "node_meta": {"zone": "a"},
        "bind_addr": "127.0.0.1", "addresses": {"http": "127.0.0.1"},
        "ports": {"http": 0, "https": -1, "dns": -1, "grpc": -1, "serf_lan": 1, "server": 0},
        "performance": {"raft_multiplier": 1}, "unheard_of": {"x": 1},
        "acl": {"enabled": True, "default_policy": "allow"},
    }  # fmt: skip
    file = tmp_path / "config.json"
    file.write_text(json.dumps(document))
    node = start("-config-file", str(file))
    url = node.ready()
    assert node.event("node_started")["node"] == "suite"
    shown = get_json(f"{url}/v1/agent/self")["Config"]
    assert (shown["NodeName"], shown["NodeID"]) == ("suite", document["node_id"])
    listed = block_until(lambda: get_json(f"{url}/v1/catalog/nodes?node-meta=zone:a"))
    assert listed[0]["ID"] == document["node_id"]
    assert listed[0]["Meta"] == {"consul-network-segment": "", "zone": "a"}
    notices = [line for line in node.events() if "detail" in line and "term" not in line]
    logged = [(line["event"], line["detail"].split()[0]) for line in notices]
    assert logged == [("member_ignored", "unheard_of.x")]


@pytest.mark.integration
def test_missing_configuration_fails_a_reload_and_a_restart(start: Start, tmp_path: Path) -> None:
    file = tmp_path / "web.json"
    file.write_text('{"service": {"name": "web"}}')
    flags = ("-dev", *PORTS, f"--config-file={file}")
    node = start(*flags)
    url = node.ready()
    block_until(lambda: get_json(f"{url}/v1/catalog/service/web"))
    file.unlink()
    command = [sys.executable, "-m", "kvnode", "reload", f"--http-addr={url}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, f"{file}: no such file" in done.stderr) == (2, True), done.stderr
    assert get_json(f"{url}/v1/catalog/service/web")
    node.kill()
    assert start(*flags).process.wait(HANG_S) == 2


def get_json(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=HANG_S) as response:
        return json.loads(response.read())


@pytest.mark.integration
def test_flags_of_a_consul_manifest_start_a_node(
    start: Start, tmp_path: Path, refusing: str
) -> None:
    """The manifest passes directories where files are expected."""
    (tmp_path / "log").mkdir()
    (tmp_path / "config").mkdir()
    node = start(
        "-server", "-bootstrap-expect=1", "-ui", f"-config-file={tmp_path / 'config'}",
        f"-data-dir={tmp_path / 'data'}", f"-log-file={tmp_path / 'log'}", "-bind=0.0.0.0",
        "-client=0.0.0.0", "-advertise=127.0.0.1", f"-retry-join={refusing}", "-domain=cluster.local",
        "-disable-host-node-id", "-http-port=0", "-server-port=0",
    )  # fmt: skip
    node.event("node_started")
    assert node.event("config_folder_read")
    copy = tmp_path / "log" / "kvnode.log"
    block_until(lambda: "node_started" in copy.read_text())  # stderr has each line first


def test_certificate_without_server_usage_exits_with_2(start: Start, tmp_path: Path) -> None:
    """The check runs before the data directory is created."""
    files = Files(tmp_path / "tls")
    files.issue(server=False)
    data = tmp_path / "never"
    node = start(
        f"--data-dir={data}", f"--tls-cert-file={files.cert}", f"--tls-key-file={files.key}",
        f"--tls-ca-file={files.ca}",
    )  # fmt: skip
    assert node.process.wait(HANG_S) == 2
    assert "for both server and client authentication" in node.event("settings_refused")["error"]
    assert not data.exists()
