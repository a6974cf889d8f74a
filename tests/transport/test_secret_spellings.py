"""A secret is the same however its file was saved, including in a cluster with 0.1.0 nodes."""

import json
import subprocess
import sys
from itertools import product

import pytest

from kvnode.agent.tasks.security import read_secrets
from kvnode.config import load
from kvnode.errors import SettingError
from kvnode.transport.secret import spellings
from tests.support.released import ambient

ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"
FILES = {
    "plain": ONE.encode(),
    "line end": f"{ONE}\n".encode(),
    "windows": f"{ONE}\r\n".encode(),
    "mark": f"\ufeff{ONE}\r\n".encode(),
    "quoted": f'"{ONE}"\n'.encode(),
    "spaces": f"  {ONE}\t\n\n".encode(),
}
NEW = {"utf-16": f"{ONE}\r\n".encode("utf-16"), "utf-16-be": f"\ufeff{ONE}".encode("utf-16-be")}
"""File variants that version 0.1.0 rejects."""
_OLD = """
import json, sys
from kvnode.agent_tls import read_secrets
from kvnode.config import load
for path in sys.argv[1:]:
    found = read_secrets(load(["--data-dir=/d", "--peer-secret-file=" + path], {}).config)
    print(json.dumps([found.proving.decode(), [item.decode() for item in found.accepted]]))
"""


def read(path, content):
    path.write_bytes(content)
    return read_secrets(load(["--data-dir=/d", f"--peer-secret-file={path}"], {}).config)


def is_accepted(dialer, listener):
    return dialer.proving in {text for one in listener.accepted for text in spellings(one)}


@pytest.mark.parametrize(("ours", "theirs"), [*product(FILES | NEW, repeat=2)])
def test_all_file_variants_yield_the_same_secret(ours, theirs, tmp_path):
    files = FILES | NEW
    assert is_accepted(read(tmp_path / "a", files[ours]), read(tmp_path / "b", files[theirs]))


@pytest.mark.slow
def test_same_file_is_compatible_with_version_0_1_0_in_both_directions(tmp_path):
    remark = "\ufeff# the secret of the cluster\r\n"
    contents = [*FILES.values(), *((remark + text).encode() for text in (ONE, f"{ONE}\r\n{TWO}"))]
    paths = [tmp_path / str(number) for number in range(len(contents))]
    ours = [read(path, content) for path, content in zip(paths, contents, strict=True)]
    old = subprocess.run(
        [sys.executable, "-c", _OLD, *paths],
        env=ambient(),
        capture_output=True,
        text=True,
        check=True,
    )
    for own, line in zip(ours, old.stdout.splitlines(), strict=True):
        proving, accepted = json.loads(line)
        assert own.proving.decode() in accepted
        assert "#" not in own.proving.decode()
        assert proving.encode() in {text for one in own.accepted for text in spellings(one)}


def test_byte_order_mark_can_precede_a_comment_or_allow_none(tmp_path):
    assert read(tmp_path / "a", f"\ufeff# mine\n{ONE}".encode()).accepted == (ONE.encode(),)
    found = read(tmp_path / "a", f"\ufeffallow-none\n{ONE}".encode())
    assert (found.proving, found.none_accepted) == (None, True)


def test_binary_file_is_rejected_without_showing_its_content(tmp_path):
    with pytest.raises(SettingError, match="line 2 is neither") as caught:
        read(tmp_path / "a", f"{ONE}\n".encode() + b"\xe9\xe8")
    assert ONE not in str(caught.value)
    assert caught.value.__cause__ is None or ONE not in repr(caught.value.__cause__)
