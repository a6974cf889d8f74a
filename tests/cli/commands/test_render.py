"""``kvnode render``: files from templates."""

import errno
import os
import stat
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from kvnode.cli.children.user_command import command_line
from kvnode.cli.commands import render as render_command
from kvnode.cli.commands.render import replace
from tests.cli.shared_nodes import Run
from tests.support.waiting import block_until


def test_a_file_is_replaced_and_keeps_its_mode(run: Run, tmp_path: Path) -> None:
    run("kv", "import", "--prefix", "tpl/", "hosts/a=1.1.1.1", "hosts/b=2.2.2.2", "name=web")
    template, output, link = tmp_path / "a.j2", tmp_path / "a.conf", tmp_path / "link"
    template.write_bytes(
        b'\xef\xbb\xbf{% for name, ip in keys("tpl/hosts/").items() %}\r\n{{ ip }} {{ name }}\r\n'
        b'{% endfor %}\r\n{{ key("tpl/name") }} {{ key("tpl/none", 80) }}\r\n'
    )
    wanted = b"1.1.1.1 a\r\n2.2.2.2 b\r\nweb 80\r\n"
    assert run("render", str(template)).stdout_bytes == wanted
    output.write_text("old")
    output.chmod(0o640)
    link.symlink_to("a.conf")
    ran = tmp_path / "ran"
    words = (
        "render",
        "--run",
        f"echo >> {ran}; [ $(wc -l < {ran}) = 2 ] || exit 3",
        str(template),
        str(link),
    )
    assert [run(*words).exit_code for _ in range(3)] == [3, 0, 0]
    assert ran.read_text() == "\n\n"
    assert output.read_bytes() == wanted
    assert stat.S_IMODE(output.stat().st_mode) == 0o640
    assert {path.name for path in tmp_path.iterdir()} == {"a.j2", "a.conf", "link", "ran"}


def test_watch_exits_if_the_template_is_invalid_from_the_start(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.cli.commands.render.exit_on_sigterm", lambda: None)
    (tmp_path / "a.j2").write_text("{% for %}")
    done = run("render", "--watch", str(tmp_path / "a.j2"), str(tmp_path / "out"))
    assert done.exit_code == 1
    assert "line 1: " in done.stderr


@pytest.mark.parametrize("shell", ["/usr/sbin/nologin", "/bin/false", "", "/no/such/shell"])
def test_service_account_runs_commands_with_sh(shell: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHELL", shell)
    assert command_line(["true"]) == ["/bin/sh", "-c", "true"]


def test_missing_directory_is_named(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match=r"none/a\.conf"):
        replace(tmp_path / "none" / "a.conf", b"x")


def test_a_pipe_is_not_replaced(tmp_path: Path) -> None:
    """The same check protects /dev/null, which root could replace."""
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(ValueError, match="pipe is not a regular file"):
        replace(tmp_path / "pipe", b"x")


@pytest.mark.parametrize(
    ("template", "why"),
    [
        ("{{ nothing }}", "'nothing' is undefined"),
        ("{{ env.NOTHING_LIKE_IT }}", "no attribute 'NOTHING_LIKE_IT'"),
        ("{{ key('tpl/missing') }}", "no such key: tpl/missing"),
        ("{{ keys('tpl/').values }}", "'values' is a function"),
        ("{{ 'a' ~ keys('tpl/').values }}", "'values' is a function"),
        ("{{ key(name) }}", "'name' is undefined"),
        ("{% include 'none' %}", "no such template: none"),
        ("\n{% for %}", "line 2: "),
        ("{{ 1 // (key('tpl/missing', '0') | int) }}", "ZeroDivisionError"),
        ("{{ key('tpl/missing', '0') + 1 }}", "TypeError"),
    ],
)
def test_template_error_leaves_the_file_unchanged(
    run: Run, tmp_path: Path, template: str, why: str
) -> None:
    (tmp_path / "a.j2").write_text(template)
    (tmp_path / "out").write_text("old")
    done = run("render", str(tmp_path / "a.j2"), str(tmp_path / "out"))
    assert done.exit_code == 1
    assert why in done.stderr
    assert (tmp_path / "out").read_text() == "old"


def test_from_json_parses_a_value(run: Run, tmp_path: Path) -> None:
    template = tmp_path / "a.j2"
    template.write_text('{% set c = key("c") | from_json %}{{ c.db.port }} {{ c.items | sum }}')
    run("kv", "put", "c", '{"db": {"port": 5432}, "items": [1, 2]}')
    assert run("render", str(template)).stdout == "5432 3"
    run("kv", "put", "c", "{hunter2")
    done = run("render", str(template))
    assert done.exit_code == 1
    assert "not valid JSON" in done.stderr
    assert "hunter2" not in done.stderr


def test_mount_point_is_overwritten_in_place(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def busy(*_: object) -> None:
        raise OSError(errno.EBUSY, "Device or resource busy")

    (tmp_path / "a.j2").write_text("new")
    (tmp_path / "out").write_text("old and longer")
    monkeypatch.setattr(Path, "replace", busy)
    assert run("render", str(tmp_path / "a.j2"), str(tmp_path / "out")).exit_code == 0
    assert (tmp_path / "out").read_text() == "new"
    assert {path.name for path in tmp_path.iterdir()} == {"a.j2", "out"}


def test_watch_renders_while_the_command_runs(
    run: Run, cluster_of_one: str, tmp_path: Path
) -> None:
    (tmp_path / "a.j2").write_text('{{ key("a") }}')
    seen, out = tmp_path / "seen", tmp_path / "out"
    seen.touch()
    run("kv", "put", "a", "1")
    command = "cat out >> seen; until [ -e go ]; do sleep 0.1; done"
    words = ["render", "--http-addr", cluster_of_one, "--watch", "--run", command, "a.j2", "out"]
    with subprocess.Popen([sys.executable, "-m", "kvnode", *words], cwd=tmp_path) as process:
        try:
            block_until(lambda: seen.read_text() == "1", "the first run")
            run("kv", "put", "a", "2")
            block_until(lambda: out.read_text() == "2", "the second rendering")
            assert seen.read_text() == "1"
            (tmp_path / "go").touch()
            block_until(lambda: seen.read_text() == "12", "the second run")
        finally:
            process.terminate()
    assert process.returncode == 0


def test_full_disk_leaves_the_old_file(tmp_path: Path) -> None:
    file = tmp_path / "app.conf"
    file.write_text("old")
    full = OSError(errno.ENOSPC, "No space left on device")
    with mock.patch("os.fchmod", side_effect=full), pytest.raises(OSError, match=r"/app\.conf'$"):
        render_command.replace(file, b"new")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"app.conf": "old"}


def test_file_of_another_owner_is_replaced_and_keeps_its_mode(tmp_path: Path) -> None:
    file = tmp_path / "app.conf"
    file.touch()
    file.chmod(0o640)
    with mock.patch("os.fchown", side_effect=PermissionError):
        assert render_command.replace(file, b"new")
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("new", 0o640)
