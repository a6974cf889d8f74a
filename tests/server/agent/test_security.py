"""Loading, reloading and monitoring of a node's certificate and peer secret."""

import time

import pytest
from structlog.testing import capture_logs

from kvnode.common.conditions import Conditions
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.security import Security, read_secrets, tls_files
from kvnode.server.config import SettingError, load
from tests.support.certificates import HOSTS, Files
from tests.support.waiting import until

ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"


@pytest.fixture
def files(tmp_path):
    found = Files(tmp_path / "tls")
    found.issue()
    return found


def config(*flags, files=None):
    given = ["--data-dir=d", *flags]
    if files is not None:
        given += [
            f"--tls-cert-file={files.cert}",
            f"--tls-key-file={files.key}",
            f"--tls-ca-file={files.ca}",
        ]
    return load(given, {}).config


def metrics(security):
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in security.collect()
        for sample in family.samples
    }


def test_default_settings_have_no_tls_and_no_secret():
    security = Security(config())
    assert security.peers is None
    assert security.http is None
    assert security.secrets.none_accepted
    assert metrics(security) == {}


def test_settings_select_the_ports_that_use_tls(files):
    both = Security(config(files=files))
    assert both.peers is not None
    assert both.peers.required
    assert both.http is not None
    peers_only = Security(config("--no-tls-http", files=files))
    assert peers_only.peers is not None
    assert peers_only.http is None
    http_only = Security(config("--tls-peers=off", files=files))
    assert http_only.peers is None
    assert http_only.http is not None
    prefer = Security(config("--tls-peers=prefer", "--tls-server-name=n", files=files)).peers
    assert prefer is not None
    assert (prefer.required, prefer.server_name) == (False, "n")


def test_unused_ca_file_is_not_read(files):
    assert tls_files(config("--tls-peers=off", files=files)).ca == ""
    assert tls_files(config("--tls-peers=off", "--tls-verify-clients", files=files)).ca == files.ca


def test_secret_file_takes_precedence_over_the_setting(tmp_path):
    path = tmp_path / "secret"
    path.write_text(ONE + "\n")
    both = config(f"--peer-secret-file={path}", f"--peer-secret={TWO}")
    assert read_secrets(both).proving == ONE.encode()
    assert read_secrets(config(f"-encrypt={TWO}")).proving == TWO.encode()
    path.write_bytes(ONE.encode() + b"\n\xe9")
    with pytest.raises(SettingError, match="line 2 is neither UTF-8 nor UTF-16"):
        read_secrets(both)
    path.unlink()
    with pytest.raises(SettingError, match="cannot read"):
        read_secrets(both)


async def test_changed_files_are_reloaded_and_counted(files, tmp_path):
    path = tmp_path / "secret"
    path.write_text(ONE)
    security = Security(config(f"--peer-secret-file={path}", files=files))
    await security.poll()
    assert metrics(security)["kvnode_tls_reloads_total", "certificate"] == 0
    assert metrics(security)["kvnode_tls_reloads_total", "peer_secret"] == 0
    before = security.http()
    files.issue()
    path.write_text(f"{TWO}\n{ONE}\n")
    with capture_logs() as logs:
        await security.poll()
    assert security.http() is not before
    assert security.secrets.proving == TWO.encode()
    assert [entry["event"] for entry in logs] == ["certificate_reloaded", "peer_secret_reloaded"]
    assert TWO not in str(logs)
    files.break_key()
    path.write_text("short")
    with capture_logs() as logs:
        await security.poll()
    found = metrics(security)
    for what in ("certificate", "peer_secret"):
        assert found["kvnode_tls_reloads_total", what] == 1
        assert found["kvnode_tls_reload_failures_total", what] == 1
    assert security.secrets.proving == TWO.encode()
    assert "short" not in str([entry for entry in logs if "secret" in entry["what"]])
    reported_problems = [problem.partition(" was not reloaded")[0] for problem in security.problems]
    assert reported_problems == ["the certificate", "the peer secret"]
    files.issue()
    path.write_text(TWO)
    await security.poll()
    assert security.problems == []


async def test_rotation_in_progress_is_not_a_lasting_problem(files):
    old_key = files.issue().key
    security = Security(config(files=files))
    for _ in range(2):
        pair = files.issue()
        files.write(pair._replace(key=old_key))
        await security.poll()
        assert (len(security.problems), security.lasting_problems) == (1, [])
        files.write(pair)
        await security.poll()
        assert security.problems == security.lasting_problems == []


async def test_second_poll_confirms_a_problem_until_its_repair(files, tmp_path):
    path = tmp_path / "secret"
    path.write_text(ONE)
    security = Security(config(f"--peer-secret-file={path}", files=files))
    files.issue("second", trust=("first",))
    path.write_text("hunter2")
    await security.poll()
    await security.poll()
    certificate, secret = security.lasting_problems
    assert f"{files.cert} cannot be verified" in certificate
    assert f"{path}: secret 1 has 7 characters" in secret
    assert "hunter2" not in secret
    files.issue()
    path.write_text(ONE)
    await security.poll()
    assert security.lasting_problems == []


@pytest.mark.parametrize(
    ("flags", "host", "days", "rejected_for"),
    [
        pytest.param(["--tls-server-name=old"], "n1", 30, "old", id="server name"),
        pytest.param([], "old", 30, "old", id="advertised host"),
        pytest.param([], "10.0.0.1", 30, "10.0.0.1", id="advertised IP address"),
        pytest.param(["--tls-server-name=localhost"], "old", 30, "", id="server name has changed"),
        pytest.param([], "n1.kvnode.test.svc.cluster.local", 30, "", id="wildcard covers it"),
        pytest.param(["--tls-server-name=old"], "", 30, "", id="no other member"),
        pytest.param(["--tls-peers=off"], "old", 30, "", id="peers use no TLS"),
        pytest.param([], "n1", 30, "", id="name was missing before"),
        pytest.param([], "old", -1, "", id="old certificate has expired"),
    ],
)
async def test_reload_is_rejected_only_if_peers_would_stop_accepting_the_node(
    files, flags, host, days, rejected_for
):
    files.issue(
        hosts=("old", "10.0.0.1", "localhost", "n1.kvnode.test.svc.cluster.local"), days=days
    )
    security = Security(config(*flags, files=files))
    security.advertised_host = lambda: host
    before = security.http()
    files.issue()
    await security.poll()
    assert (security.http() is before) == bool(rejected_for)
    expected = f"{files.cert} is not valid for {rejected_for},"
    assert [expected in problem for problem in security.problems] == [True] * bool(rejected_for)


@pytest.mark.parametrize(
    ("flags", "lost"),
    [
        (["--cluster-hosts=KV.example:443,kv.example,localhost"], "kv.example"),
        (["--cluster-hosts=10.0.0.1:8500"], "10.0.0.1"),
        (
            ["--cluster-hosts=ingress.example,*"],
            "",
        ),  # the chart lists such names, but certifies none
        (["--cluster-hosts=kv.example", "--no-tls-http"], ""),
        ([], ""),
    ],
)
async def test_lost_cluster_host_is_a_warning_until_it_returns(files, flags, lost):
    security, conditions = Security(config(*flags, files=files)), Conditions()
    security.report_to(conditions)

    async def warnings_after_renewal(*hosts):
        before = metrics(security)["kvnode_tls_reloads_total", "certificate"]
        files.issue(hosts=(*HOSTS, *hosts))
        await security.poll()
        assert metrics(security)["kvnode_tls_reloads_total", "certificate"] == before + 1
        return [(each.is_warning, f"for {lost}, " in each.message) for each in conditions.active()]

    assert await warnings_after_renewal("kv.example", "10.0.0.1") == []
    for _ in range(2):
        assert await warnings_after_renewal() == [(True, True)] * bool(lost)
    assert await warnings_after_renewal("kv.example", "10.0.0.1") == []


async def test_files_are_polled_without_a_signal(files, monkeypatch):
    monkeypatch.setattr("kvnode.server.agent.tasks.security.POLL_S", 0.01)
    security = Security(config(files=files))
    before = security.http()
    async with background(security.watch(), "certificates"):
        files.issue()
        await until(lambda: security.http() is not before)


@pytest.mark.parametrize(
    ("days_left", "event"),
    [
        (29, None),
        (6, None),
        (4, "certificate_expires"),
        (-1, "certificate_expired"),
        (40, "certificate_not_valid_yet"),
    ],
)
async def test_expiry_is_logged_in_advance(files, days_left, event):
    """The certificate is valid for 30 days, so warnings start with five days left."""
    now = [time.time() + (30 - days_left) * 86400]
    security = Security(config(files=files), clock=lambda: now[0])
    left = metrics(security)["kvnode_tls_certificate_expiry_seconds",]
    assert left == pytest.approx(days_left * 86400, abs=600)
    with capture_logs() as logs:
        await security.poll()
        await security.poll()
    assert [entry["event"] for entry in logs] == ([event] if event else []), "once an hour"
    now[0] += 3601
    with capture_logs() as logs:
        await security.poll()
    assert [entry["event"] for entry in logs] == ([event] if event else [])
