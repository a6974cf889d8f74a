import os
import shutil
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.common.tls.reloader import Reloader
from kvnode.errors import SettingError
from tests.support.certificates import Files


def watch(files: Files) -> Reloader:
    plan = TlsFiles(cert=files.cert, key=files.key, ca=files.ca)
    return Reloader("certificate", plan.paths, lambda: build(plan))


def test_unchanged_files_are_not_reloaded(files):
    watched = watch(files)
    before = watched.value
    assert watched.refresh() is False
    assert watched.value is before
    assert watched.refresh(again=True) is True
    assert watched.reloads == 1


def test_new_certificate_is_loaded(files):
    watched = watch(files)
    serial = watched.value.leaf.serial
    files.issue()
    assert watched.refresh() is True
    assert watched.value.leaf.serial != serial
    assert watched.refresh() is False


def test_swapped_symlink_counts_as_a_change(tmp_path):
    """The kubelet updates a mounted Secret by pointing ``..data`` to another directory."""
    mounted = Files(tmp_path / "mount")
    for version in ("..1", "..2"):
        Files(mounted.directory / version).issue()
    link = mounted.directory / "..data"
    link.symlink_to("..1")
    for name in ("tls.crt", "tls.key", "ca.crt"):
        (mounted.directory / name).symlink_to(Path("..data") / name)
    watched = watch(mounted)
    serial = watched.value.leaf.serial
    fresh = mounted.directory / "..fresh"
    fresh.symlink_to("..2")
    os.replace(fresh, link)
    shutil.rmtree(mounted.directory / "..1")
    assert watched.refresh() is True
    assert watched.value.leaf.serial != serial


def test_mismatched_pair_is_logged_once_and_the_old_one_is_kept(files):
    watched = watch(files)
    before = watched.value
    old = Path(files.key).read_bytes()
    pair = files.issue()
    Path(files.key).write_bytes(old)  # the new certificate has arrived but its key has not
    with capture_logs() as logs:
        assert watched.refresh() is False
        assert watched.refresh() is False
    assert watched.value is before
    assert watched.failures == 1
    assert [entry["event"] for entry in logs] == ["reload_refused"]
    assert "does not match" in logs[0]["error"]
    Path(files.key).write_bytes(pair.key)
    assert watched.refresh() is True


def test_deleted_file_keeps_the_old_value(files):
    watched = watch(files)
    Path(files.cert).unlink()
    assert watched.refresh() is False
    assert watched.failures == 1
    files.issue()
    assert watched.refresh() is True


def test_change_during_a_load_is_picked_up_by_the_next_poll(files, tmp_path):
    other = tmp_path / "one"
    other.write_text("1")
    texts = []

    def make() -> str:
        text = other.read_text()
        if len(texts) == 1:
            other.write_text("three")
        texts.append(text)
        return text

    watched = Reloader("thing", (str(other),), make)
    other.write_text("22")
    assert watched.refresh() is False
    assert watched.value == "1"
    assert watched.refresh() is True
    assert watched.value == "three"


def test_failure_outside_the_files_is_retried(files):
    errors = []

    def make() -> None:
        if errors:
            raise errors.pop()

    watched = Reloader("thing", (files.cert,), make)
    errors += [OSError("too many open files")] * 2
    files.issue()
    assert (watched.refresh(), watched.lasting_problem) == (False, "")
    assert watched.refresh() is False
    assert "too many open files" in watched.lasting_problem
    assert (watched.refresh(), watched.lasting_problem, watched.failures) == (True, "", 1)


def test_initial_load_must_succeed(files):
    Path(files.cert).write_text("x")
    with pytest.raises(SettingError):
        watch(files)
