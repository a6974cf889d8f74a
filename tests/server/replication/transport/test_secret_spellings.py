"""A secret is the same however its file was saved."""

from itertools import product

import pytest

from kvnode.errors import SettingError
from kvnode.server.agent.tasks.security import read_secrets
from kvnode.server.config import load

ONE, TWO = "first-secret-0123456789", "second-secret-0123456789"
FILES = {
    "plain": ONE.encode(),
    "line end": f"{ONE}\n".encode(),
    "windows": f"{ONE}\r\n".encode(),
    "mark": f"\ufeff{ONE}\r\n".encode(),
    "quoted": f'"{ONE}"\n'.encode(),
    "mark and quotes": f'\ufeff"{ONE}"\r\n'.encode(),
    "mark and comment": f"\ufeff# the secret of the cluster\r\n{ONE}\r\n{TWO}".encode(),
    "spaces": f"  {ONE}\t\n\n".encode(),
    "utf-16": f"{ONE}\r\n".encode("utf-16"),
    "utf-16-be": f"\ufeff{ONE}".encode("utf-16-be"),
}


def read(path, content):
    path.write_bytes(content)
    return read_secrets(load(["--data-dir=/d", f"--peer-secret-file={path}"], {}).config)


def is_accepted(dialer, listener):
    return dialer.proving in listener.accepted


@pytest.mark.parametrize(("ours", "theirs"), [*product(FILES, repeat=2)])
def test_all_file_variants_yield_the_same_secret(ours, theirs, tmp_path):
    dialer = read(tmp_path / "a", FILES[ours])
    assert dialer.proving == ONE.encode()
    assert is_accepted(dialer, read(tmp_path / "b", FILES[theirs]))


def test_another_secret_or_a_comment_is_not_accepted(tmp_path):
    listener = read(tmp_path / "a", f"\ufeff# {TWO}\n{ONE}\n\ufeff# {TWO}".encode())
    assert listener.accepted == (ONE.encode(),)
    assert not is_accepted(read(tmp_path / "b", TWO.encode()), listener)


def test_byte_order_mark_can_precede_a_comment_or_allow_none(tmp_path):
    assert read(tmp_path / "a", f"\ufeff# mine\n{ONE}".encode()).accepted == (ONE.encode(),)
    found = read(tmp_path / "a", f"\ufeffallow-none\n{ONE}".encode())
    assert (found.proving, found.none_accepted) == (None, True)


def test_binary_file_is_rejected_without_showing_its_content(tmp_path):
    with pytest.raises(SettingError, match="line 2 is neither") as caught:
        read(tmp_path / "a", f"{ONE}\n".encode() + b"\xe9\xe8")
    assert ONE not in str(caught.value)
    assert caught.value.__cause__ is None or ONE not in repr(caught.value.__cause__)
