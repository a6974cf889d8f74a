"""``kvnode snapshot`` against rclone's S3 server on loopback, which verifies every signature."""

import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.common.tls import authority
from tests.cli.s3_proxy import S3Proxy
from tests.support.age import key_file
from tests.support.deployment.charts import ROOT
from tests.support.ports import free_ports
from tests.support.processes import Agent
from tests.support.waiting import block_until

RCLONE = shutil.which("rclone", path=str(Path(sys.executable).parent))
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(RCLONE is None, reason="rclone is in the dev extra on Linux"),
]
Run = Callable[..., Result]


@pytest.fixture(scope="module")
def storage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    """Address of the server, and the folder of its bucket."""
    folder = tmp_path_factory.mktemp("s3")
    (folder / "backups").mkdir()
    (port,) = free_ports(1)
    assert RCLONE is not None
    server = subprocess.Popen(
        [RCLONE, "serve", "s3", f"--addr=127.0.0.1:{port}", "--auth-key=accesskey,secretkey",
         "--config=/dev/null", str(folder)], stderr=subprocess.DEVNULL,
    )  # fmt: skip

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        block_until(is_listening, "the S3 server")
        yield f"http://127.0.0.1:{port}", folder / "backups"
    finally:
        server.kill()
        server.wait()


@pytest.fixture
def run(
    cluster_of_one: str,
    storage: tuple[str, Path],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> Run:
    (tmp_path / "ca.crt").write_bytes(
        authority.make_ca().cert
    )  # the library requires a CA even for HTTP
    for name, value in {
        "AWS_ENDPOINT_URL": storage[0],
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "accesskey",
        "AWS_SECRET_ACCESS_KEY": "secretkey",
        "SSL_CERT_FILE": str(tmp_path / "ca.crt"),
        "KVNODE_HTTP_ADDR": cluster_of_one,
    }.items():
        monkeypatch.setenv(name, value)
    return lambda *words: CliRunner().invoke(app, ["snapshot", *words])


def test_the_newest_archive_of_a_folder_is_restored(run: Run, storage: tuple[str, Path]) -> None:
    """Archives beyond ``--keep`` are deleted, and other objects are not touched."""
    folder = storage[1] / "night"
    folder.mkdir()
    (folder / "kvnode-20200101T000000Z.snap").write_text("old")
    (folder / "kvnode-20200102T000000Z.snap").write_text("less old")
    (folder / "notes.txt").write_text("mine")
    CliRunner().invoke(app, ["kv", "put", "s3/a", "before"])
    saved = run("save", "--keep", "2", "s3://backups/night/")
    assert saved.exit_code == 0, saved.output
    assert "Deleted s3://backups/night/kvnode-20200101T000000Z.snap" in saved.stderr
    assert len(list(folder.iterdir())) == 3
    assert (folder / "notes.txt").exists()
    CliRunner().invoke(app, ["kv", "put", "s3/a", "after"])
    restored = run("restore", "s3://backups/night/")
    assert restored.exit_code == 0, restored.output
    assert CliRunner().invoke(app, ["kv", "get", "s3/a"]).stdout.strip() == "before"


def test_the_archive_just_saved_is_never_deleted(run: Run, storage: tuple[str, Path]) -> None:
    """This holds even if a wrong clock gave another archive a later name."""
    folder = storage[1] / "clock"
    folder.mkdir()
    (folder / "kvnode-29990101T000000Z.snap").write_text("from the future")
    assert run("save", "--keep", "1", "s3://backups/clock/").exit_code == 0
    (left,) = folder.iterdir()
    assert not left.name.startswith("kvnode-2999")


def test_clusters_that_share_a_folder_keep_their_own_archives(
    run: Run, storage: tuple[str, Path]
) -> None:
    url = "s3://backups/shared/"
    for source in ("kv.a", "kv.b"):
        CliRunner().invoke(app, ["kv", "put", "s3/owner", source])
        assert run("save", "--keep", "1", "--source", source, url).exit_code == 0
    assert len(list((storage[1] / "shared").iterdir())) == 2
    assert "several clusters: kv.a, kv.b" in run("restore", url).stderr
    assert run("restore", "--source", "kv.a", url).exit_code == 0
    assert CliRunner().invoke(app, ["kv", "get", "s3/owner"]).stdout.strip() == "kv.a"
    for source, address in (("a/b", url), ("a", f"{url}one.snap"), ("a", "one.snap")):
        assert run("save", "--source", source, address).exit_code == 2


@pytest.mark.parametrize("keep", ["0", "5"])
def test_save_deletes_an_anonymous_copy_and_keeps_an_anonymous_archive(
    run: Run, storage: tuple[str, Path], keep: str
) -> None:
    folder = storage[1] / f"rollback{keep}"
    folder.mkdir()
    (folder / "kvnode-20200101T000000Z.snap").write_text("from 0.2.0")
    for name in ("kvnode-20200102T000000Z.a.snap", "kvnode-20200102T000000Z.snap"):
        (folder / name).write_text("from yesterday")
    assert run("save", "--keep", keep, "--source=a", f"s3://backups/{folder.name}/").exit_code == 0
    *old, new = sorted(folder.iterdir())
    assert [file.read_text() for file in old] == ["from 0.2.0", "from yesterday"]
    assert new.name.endswith(".a.snap")


def test_encrypted_archives_expire_without_a_key_and_are_restored_with_one(
    run: Run, storage: tuple[str, Path], tmp_path: Path
) -> None:
    """Archives from before the encryption expire too."""
    folder, url, key = storage[1] / "age", "s3://backups/age/", key_file(tmp_path)
    folder.mkdir()
    (folder / "kvnode-20200101T000000Z.snap").write_text("plaintext")
    (folder / "kvnode-20200102T000000Z.a.snap").write_text("age-encryption.org/v1")
    CliRunner().invoke(app, ["kv", "put", "s3/a", "before"])
    saved = run("save", "--keep=1", "--source=a", "--recipient", key.public, url)
    assert saved.exit_code == 0, saved.output
    (new,) = folder.iterdir()
    assert new.read_bytes().startswith(b"age-encryption.org/v1\n-> ")
    CliRunner().invoke(app, ["kv", "put", "s3/a", "after"])
    assert "the archive is encrypted" in run("restore", url).stderr
    assert run("restore", "--allow-skipped", "--identity", key.file, url).exit_code == 0
    assert CliRunner().invoke(app, ["kv", "get", "s3/a"]).stdout == "before"


def test_archive_is_saved_under_an_explicit_name(run: Run, storage: tuple[str, Path]) -> None:
    done = run("save", "s3://backups/one.snap")
    assert done.exit_code == 0, done.output
    assert (storage[1] / "one.snap").stat().st_size > 100
    assert run("inspect", "s3://backups/one.snap").exit_code == 0


def test_errors_give_the_reason_without_the_secret(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "not found" in run("inspect", "s3://backups/none.snap").stderr
    assert "no archive found" in run("restore", "s3://backups/empty/").stderr
    assert run("save", "s3://backups").exit_code == 2
    assert run("save", "--keep", "2", "s3://backups/one.snap").exit_code == 2
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another")
    rejected = run("save", "s3://backups/two.snap")
    assert rejected.exit_code == 1
    assert "signature" in rejected.stderr
    assert "another" not in rejected.output
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    assert "no credentials" in run("save", "s3://backups/two.snap").stderr


def test_archives_are_deleted_by_their_age(run: Run, storage: tuple[str, Path]) -> None:
    folder = storage[1] / "days"
    folder.mkdir()
    now = time.time()
    form = "kvnode-%Y%m%dT%H%M%SZ.snap"
    names = [time.strftime(form, time.gmtime(now - 86_400 * age)) for age in (9, 3, 1)]
    for name in names:
        (folder / name).write_text("old")
    assert run("save", "--keep-days", "2", "s3://backups/days/").exit_code == 0
    left = sorted(path.name for path in folder.iterdir())
    assert left[0] == names[2]
    assert len(left) == 2
    assert run("save", "--keep-days", "999999", "s3://backups/days/").exit_code == 0
    assert run("save", "--keep-days", "2", "s3://backups/days.snap").exit_code == 2


def test_newest_archive_passes_a_trial_restore(run: Run) -> None:
    CliRunner().invoke(app, ["kv", "put", "--flags", "7", "s3/trial", "x" * 1000])
    assert run("save", "s3://backups/trial/").exit_code == 0
    done = run("verify", "--restore", "s3://backups/trial/")
    assert done.exit_code == 0, done.output
    assert "keys match" in done.stderr


@pytest.fixture
def proxy(
    run: Run, storage: tuple[str, Path], monkeypatch: pytest.MonkeyPatch
) -> Iterator[S3Proxy]:
    with S3Proxy(storage[0]) as started:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{started.server_port}")
        yield started


@pytest.mark.gate
@pytest.mark.parametrize(
    ("command", "method"),
    [("save", "PUT"), ("inspect", "GET"), ("verify", "GET"), ("restore", "GET")],
)
def test_timeout_option_limits_a_stalled_transfer(
    run: Run, proxy: S3Proxy, command: str, method: str
) -> None:
    assert run("save", "s3://backups/slow.snap").exit_code == 0
    proxy.stalled_method = method
    # A save also has to fetch the archive from the node within this time.
    timeout = "1" if command == "save" else "0.1"
    done = run(command, "--timeout", timeout, "s3://backups/slow.snap")
    assert done.exit_code == 1
    assert f"did not finish within {timeout} s; raise --timeout" in done.stderr


def test_server_side_encryption_is_requested_only_if_configured(
    run: Run, proxy: S3Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    header = "x-amz-server-side-encryption"
    assert run("save", "s3://backups/sse.snap").exit_code == 0
    assert header not in proxy.upload_headers
    monkeypatch.setenv("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms")
    monkeypatch.setenv("AWS_SSE_KMS_KEY_ID", "alias/backups")
    assert run("save", "s3://backups/sse.snap").exit_code == 0
    assert proxy.upload_headers[header] == "aws:kms"
    assert proxy.upload_headers[f"{header}-aws-kms-key-id"] == "alias/backups"


@pytest.mark.gate
def test_throttled_request_is_retried_until_the_timeout(run: Run, proxy: S3Proxy) -> None:
    for command in ("save", "verify"):
        proxy.slow_downs = 6  # the library gives up after five attempts
        done = run(command, "s3://backups/throttled.snap")
        assert done.exit_code == 0, done.output
        assert "Reduce your request rate; retrying" in done.stderr
    proxy.slow_downs = 10**6
    assert run("verify", "--timeout", "1", "s3://backups/throttled.snap").exit_code == 1


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_line_ends_in_variables_are_ignored(
    run: Run, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    for name in ("AWS_ENDPOINT_URL", "AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, os.environ[name] + end)
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", end)
    done = run("save", "s3://backups/line-ends.snap")
    assert done.exit_code == 0, done.output


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:{port}"),
        ("AWS_ENDPOINT_URL", "localhost"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:port"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{port} # test"),
        ("AWS_ACCESS_KEY_ID", "access\nkey"),
        ("AWS_SESSION_TOKEN", "wrapped\nbase64"),
    ],
)
def test_unusable_variable_is_named(
    run: Run, storage: tuple[str, Path], monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    monkeypatch.setenv(name, value.format(port=storage[0].rpartition(":")[2]))
    done = run("save", "s3://backups/unusable.snap")
    assert done.exit_code == 2, done.output
    assert name in done.stderr


def test_only_a_stored_archive_counts_as_a_backup(
    run: Run, cluster_of_one: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def last_backup() -> str:
        with urlopen(f"http://{cluster_of_one.removeprefix('http://')}/metrics") as response:
            lines = response.read().decode().splitlines()
        return next(line for line in lines if line.startswith("kvnode_backup_last_success"))

    before = last_backup()
    with monkeypatch.context() as patch:
        patch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        assert run("save", "s3://backups/metric.snap").exit_code == 1
    assert last_backup() == before
    assert run("save", "s3://backups/metric.snap").exit_code == 0
    assert last_backup() != before


def test_pruning_works_without_bulk_delete(
    run: Run, proxy: S3Proxy, storage: tuple[str, Path]
) -> None:
    old = storage[1] / "single" / "kvnode-20200101T000000Z.snap"
    old.parent.mkdir()
    old.write_text("old")
    done = run("save", "--keep", "1", "s3://backups/single/")
    assert done.exit_code == 0, done.output
    assert not old.exists()


@pytest.mark.parametrize("key", ["-/x", "logs/-/x", "a/-/x", "logs/-/-/x"])
def test_foreign_key_with_an_empty_segment_does_not_break_the_listing(
    run: Run, proxy: S3Proxy, storage: tuple[str, Path], key: str
) -> None:
    folder = storage[1] / f"foreign{len(key)}"
    (folder / key).parent.mkdir(parents=True)
    (folder / key).write_text("not an archive")
    (folder / "kvnode-20200101T000000Z.snap").write_text("old")
    url = f"s3://backups/{folder.name}/"
    saved = run("save", "--keep", "1", url)
    assert saved.exit_code == 0, saved.output
    assert f"Deleted {url}kvnode-20200101T000000Z.snap" in saved.stderr
    assert run("inspect", url).exit_code == 0
    assert (folder / key).exists()


@pytest.fixture
def private_ca(
    run: Run, storage: tuple[str, Path], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Iterator[bytes]:
    """Serve the storage over TLS, and yield the certificate of the CA that nothing trusts yet."""
    ca = authority.make_ca("private CA")
    server = authority.make_certificate(ca, "s3", ["127.0.0.1"])
    (tmp_path / "server.pem").write_bytes(server.cert + server.key)
    with S3Proxy(storage[0], tmp_path / "server.pem") as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{proxy.server_port}")
        yield ca.cert


def test_private_ca_is_named_in_the_error_and_can_be_trusted(
    run: Run, private_ca: bytes, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "private.crt").write_bytes(private_ca)
    (tmp_path / "empty.crt").touch()
    rejected = run("inspect", "s3://backups/tls.snap")
    assert "TLS certificate was rejected (UnknownIssuer)" in rejected.stderr
    assert "AWS_CA_BUNDLE" in rejected.stderr
    for name, problem in (("missing.crt", "cannot read"), ("empty.crt", "no PEM certificate")):
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / name))
        assert problem in run("save", "s3://backups/tls.snap").stderr
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "private.crt"))
    done = run("save", "s3://backups/tls.snap")
    assert done.exit_code == 0, done.output


@pytest.mark.gate
def test_backup_and_restore_jobs_of_the_chart(
    private_ca: bytes, storage: tuple[str, Path], start: Callable[..., Agent], tmp_path: Path
) -> None:
    """The backup Job verifies and encrypts its archive, and the restore Job restores it exactly once.

    The response to the restore is lost, and a key is written before the Job retries.
    """
    # The shared node may have services of other tests, which a restore elsewhere would skip.
    source = start("-dev", "--http-port=0", "--peer-port=0").ready()
    CliRunner().invoke(app, ["kv", "put", "--http-addr", source, "s3/jobs", "kept"])
    url, age_key = "s3://backups/jobs/", key_file(tmp_path)
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "S3_URL": url, "KEEP": "2", "KEEP_DAYS": "30", "VERIFY": "true", "SNAPSHOT": url,
        "S3_CA_CERT": private_ca.decode(), "TIMEOUT": "300", "TMPDIR": str(tmp_path),
        "NAME": "kv", "NAMESPACE": "shop", "SOURCE": "kv.shop", "KVNODE_HTTP_ADDR": source,
        "RECIPIENTS": age_key.public,
    }  # fmt: skip

    def job(name: str) -> str:
        script = (ROOT / "helm/kvnode/files" / name).read_text()
        done = subprocess.run(
            ["sh", "-euc", script], env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    assert "keys match" in job("backup.sh")
    (stored,) = (storage[1] / "jobs").iterdir()
    assert stored.read_bytes().startswith(b"age-encryption.org/v1\n")
    environment["KVNODE_AGE_IDENTITY_FILE"] = age_key.file
    environment["KVNODE_HTTP_ADDR"] = start("-dev", "--http-port=0", "--peer-port=0").ready()
    forgetful = tmp_path / "kvnode"
    forgetful.write_text(
        f'#!/bin/sh\n{Path(sys.executable).parent}/kvnode "$@" || exit\n'
        f'[ "$2" != restore ] || {{ {Path(sys.executable).parent}/kvnode kv put s3/later 1; exit 1; }}\n'
    )
    forgetful.chmod(0o755)
    environment["PATH"] = f"{tmp_path}:{environment['PATH']}"
    result = job("restore.sh")
    assert result.count("Restored snapshot") == 1
    assert "already restored from jobs" in result
    for key, value in (("s3/jobs", "kept"), ("s3/later", "1")):
        get = ["kv", "get", "--http-addr", environment["KVNODE_HTTP_ADDR"], key]
        assert CliRunner().invoke(app, get).stdout.strip() == value
