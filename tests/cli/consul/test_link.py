"""Tests the name ``consul`` where it does not follow Consul. ``test_consul_link.py`` compares the rest."""

import shlex
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509

from kvnode.cli.consul import lock, main
from kvnode.cli.consul.api import connection_options
from kvnode.cli.consul.flags import parse

Consul = Callable[[str], tuple[int | None, str, str]]


@pytest.fixture
def consul(
    cluster_of_one: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> Consul:
    """Run a command line, and return its exit code, stdout and stderr."""
    monkeypatch.setenv("KVNODE_HTTP_ADDR", cluster_of_one)
    return lambda line: (main.run(shlex.split(line)), *capfd.readouterr())


def test_options_of_kvnode_keep_their_meaning(consul: Consul) -> None:
    assert [consul(f"kv put {cas} a 1")[0] for cas in ("--cas 0", "-cas=0")] == [0, 1]
    assert consul("kv put a --add=2")[:2] == (0, "3\n")
    assert consul("kv get --raw a")[:2] == (0, "3")
    assert consul("kv get a --timeout 5")[:2] == (0, "3\n")
    assert consul("lock --ttl 20 -n2 l 'exit 7'")[0] == 7
    assert consul("lock m -- sh -c 'exit 7'")[0] == 7


def test_import_rejects_a_key_that_differs_between_namespaces(consul: Consul) -> None:
    blue = '{"key": "url", "value": "MQ==", "namespace": "blue"}'
    green = '{"key": "url", "value": "Mg==", "namespace": "green"}'
    code, output, error = consul(f"kv import '[{blue}, {green}]'")
    assert (bool(code), output, "'url' differs between" in error) == (True, "", True)
    assert consul(f"kv import '[{blue}]'")[:2] == (0, "Imported: url\n")


def test_lock_has_its_released_exit_code_and_arguments_without_a_flag_of_consul(
    consul: Consul,
) -> None:
    assert consul("lock -timeout=1m a sh -c 'exit 7'")[0] == 7
    assert consul("lock -name=job a 'exit 7'")[0] == 0


@pytest.mark.parametrize(
    ("flags", "acquire_s"),
    [
        ("-timeout=5s", 5),
        ("--timeout 5s", float("inf")),
        ("-timeout=5", float("inf")),
        ("--timeout=5s --name=n", 5),
    ],
)
def test_only_the_timeout_of_consul_limits_the_wait_for_a_lock(
    consul: Consul, monkeypatch: pytest.MonkeyPatch, flags: str, acquire_s: int
) -> None:
    monkeypatch.setattr(lock.LockedRun, "run", lambda run: run.acquire_s)
    assert consul(f"lock {flags} a true")[0] == acquire_s


@pytest.mark.parametrize("line", ["kv list", "status", "exec app/ env", "exec --watch app env"])
def test_commands_of_kvnode_are_left_to_it(consul: Consul, line: str) -> None:
    assert consul(line) == (None, "", "")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("rtt a", "consul rtt is not supported"),
        ("exec uptime", "consul exec is not supported"),
        ("exec -service web systemctl restart web", "consul exec is not supported"),
        ("join -wan a", "-wan is not supported"),
        ("kv get -namespace=team a", "-namespace is not supported"),
        ("kv get -keys --raw", "cannot be combined"),
        ("kv put -base64 a !", "not valid base64"),  # Consul stores an empty value
    ],
)
def test_rejected_line_names_the_cause(consul: Consul, line: str, message: str) -> None:
    code, stdout, stderr = consul(line)
    assert (code, stdout) == (2, "")
    assert message in stderr


def test_ca_path_selects_every_file_of_a_directory(tmp_path: Path) -> None:
    (tmp_path / "a.pem").write_text("first")
    (tmp_path / "b.crt").write_text("second")
    options = connection_options(parse([f"-ca-path={tmp_path}"], ["ca-path="], 0))
    assert Path(options["ca_file"]).read_text() == "first\nsecond"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("watch -type=keys", "-type must be one of"),
        ("watch -type=nodes -key=a", "-key does not apply"),
        ("watch -type=checks -service=web -state=passing", "mutually exclusive"),
        ("tls cert create -server -cli", "mutually exclusive"),
        ("tls cert create -cli -node=a", "-node requires -server"),
    ],
)
def test_contradictory_flags_are_rejected(consul: Consul, line: str, message: str) -> None:
    code, stdout, stderr = consul(line)
    assert code
    assert not stdout
    assert message in stderr


def test_second_certificate_gets_its_own_file_and_names(
    consul: Consul, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def names(number: int) -> set[str]:
        pem = Path(f"dc1-server-consul-{number}.pem").read_bytes()
        extensions = x509.load_pem_x509_certificate(pem).extensions
        return {
            n.value for n in extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        }

    monkeypatch.chdir(tmp_path)
    consul("tls ca create")
    consul("tls cert create -server")
    consul("tls cert create -server -node=a -additional-dnsname=kv.example")
    assert names(1) - names(0) == {"a.server.dc1.consul", "kv.example"}


@pytest.mark.parametrize(
    "flags",
    [
        "-type=checks -service=none",
        "-type=service -service=consul -tag=none",
        "-type=event -name=none",
    ],
)
def test_watch_applies_its_filter(consul: Consul, flags: str) -> None:
    assert consul(f"watch {flags}")[:2] == (0, "[]\n")


def test_help_lists_the_flags_of_consul(consul: Consul) -> None:
    code, stdout, stderr = consul("watch -h")
    assert code == 0
    assert "-passingonly" in stdout + stderr
