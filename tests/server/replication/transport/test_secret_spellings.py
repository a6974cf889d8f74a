"""A secret is the same however its file was saved, also for a node of the previous release."""

import json
import subprocess
import sys
from itertools import product

import pytest

from kvnode.errors import SettingError
from kvnode.server.agent.tasks.security import read_secrets
from kvnode.server.config import load
from kvnode.server.replication.transport.secret import PeerSecrets, spellings
from tests.support.processes import cluster_nodes, running
from tests.support.released import ambient, environment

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
_OLD = """
import json, sys
from kvnode.agent.tasks.security import read_secrets
from kvnode.config import load
from kvnode.transport.secret import spellings
for path in sys.argv[1:]:
    found = read_secrets(load(["--data-dir=/d", "--peer-secret-file=" + path], {}).config)
    accepted = [text.decode() for one in found.accepted for text in spellings(one)]
    print(json.dumps([found.proving.decode(), accepted]))
"""


def read(path, content):
    path.write_bytes(content)
    return read_secrets(load(["--data-dir=/d", f"--peer-secret-file={path}"], {}).config)


def is_accepted(dialer, listener):
    return dialer.proving in {text for one in listener.accepted for text in spellings(one)}


@pytest.mark.parametrize(("ours", "theirs"), [*product(FILES, repeat=2)])
def test_all_file_variants_yield_the_same_secret(ours, theirs, tmp_path):
    dialer = read(tmp_path / "a", FILES[ours])
    assert dialer.proving == ONE.encode()
    assert is_accepted(dialer, read(tmp_path / "b", FILES[theirs]))


def test_another_secret_or_a_comment_is_not_accepted(tmp_path):
    listener = read(tmp_path / "a", f"\ufeff# {TWO}\n{ONE}\n\ufeff# {TWO}".encode())
    assert listener.accepted == (ONE.encode(),)
    assert not is_accepted(read(tmp_path / "b", TWO.encode()), listener)


@pytest.mark.slow
def test_every_variant_is_compatible_with_the_previous_release_in_both_directions(tmp_path):
    paths = [tmp_path / name for name in FILES]
    ours = [read(path, FILES[path.name]) for path in paths]
    old = subprocess.run(
        [sys.executable, "-c", _OLD, *paths],
        env=ambient(),
        capture_output=True,
        text=True,
        check=True,
    )
    # The release also logs a warning about a comment after a byte-order mark.
    theirs = [json.loads(line) for line in old.stdout.splitlines() if line.startswith("[")]
    assert len(theirs) == len(ours)
    for own, (proving, accepted) in product(ours, theirs):
        assert own.proving.decode() in accepted
        assert is_accepted(PeerSecrets(proving.encode()), own)


@pytest.mark.integration
@pytest.mark.parametrize("variant", ["mark", "quoted", "mark and quotes", "mark and comment"])
async def test_node_forms_a_cluster_with_the_previous_release(variant, tmp_path):
    (tmp_path / "secret").write_bytes(FILES[variant])
    nodes = cluster_nodes(tmp_path, 2)
    nodes[0].environment = environment()
    for node in nodes:
        node.flags = [*node.flags, f"--peer-secret-file={tmp_path / 'secret'}"]
    async with running(nodes) as cluster:
        await cluster.ready()


def test_byte_order_mark_can_precede_a_comment_or_allow_none(tmp_path):
    assert read(tmp_path / "a", f"\ufeff# mine\n{ONE}".encode()).accepted == (ONE.encode(),)
    found = read(tmp_path / "a", f"\ufeffallow-none\n{ONE}".encode())
    assert (found.proving, found.none_accepted) == (None, True)


def test_binary_file_is_rejected_without_showing_its_content(tmp_path):
    with pytest.raises(SettingError, match="line 2 is neither") as caught:
        read(tmp_path / "a", f"{ONE}\n".encode() + b"\xe9\xe8")
    assert ONE not in str(caught.value)
    assert caught.value.__cause__ is None or ONE not in repr(caught.value.__cause__)
