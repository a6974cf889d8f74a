"""An export keeps TTLs, and neither an export nor a copy can fake a run of ``lock --once-per``."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.errors import DoubtfulChange
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.slow
HOUR = "1h0m0s"
IMPORTS = ["import x.json", "import --from @x.json#a/ --prune", "import --out x.plan x.json"]
MARKER = "a/job/.last-run"


@pytest.fixture
def client(cluster_of_one: str) -> Iterator[SyncKvnodeClient]:
    with SyncKvnodeClient(cluster_of_one) as client:
        yield client


@pytest.fixture
def kv(run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Run a ``kv`` command, and apply the plan that it saves."""
    monkeypatch.chdir(tmp_path)

    def kv(line: str) -> str:
        done = run("kv", *shlex.split(line))
        assert done.exit_code == 0, (line, done.output, done.exception)
        return kv("apply x.plan") if "--out" in line else done.stdout

    return kv


@pytest.fixture
def has_run(cluster_of_one: str):
    """Try the job of a lock, and return whether it ran."""

    def has_run(name: str = "a/job") -> bool:
        words = ["lock", f"--http-addr={cluster_of_one}", "--once-per=1h", name, "true"]
        code = subprocess.call([sys.executable, "-m", "kvnode", *words], timeout=HANG_S)
        assert code in (0, 75)
        return code == 0

    return has_run


def ttls(client: SyncKvnodeClient) -> dict[str, str]:
    return {key: client.get(key, ttl=True).ttl for key in client.keys("a/")}


@pytest.mark.parametrize("line", IMPORTS)
def test_imported_key_keeps_its_ttl(kv, client: SyncKvnodeClient, line: str) -> None:
    client.put("a/beat", "1", ttl_s=3600)
    client.put("a/plain", "1")
    Path("x.json").write_text(kv("export a/"))
    client.delete_tree("a/")
    kv(line)
    assert ttls(client) == {"a/beat": HOUR, "a/plain": ""}
    kv("import --ttl-keys permanent x.json")
    assert ttls(client) == {"a/beat": "", "a/plain": ""}


@pytest.mark.parametrize(("line", "count"), [(IMPORTS[0], 200), *((line, 0) for line in IMPORTS)])
def test_export_without_ttls_makes_only_changed_keys_permanent(
    kv, client: SyncKvnodeClient, line: str, count: int
) -> None:
    names = ["same", "changed", *map(str, range(count))]
    Path("x.json").write_text(json.dumps([{"key": f"a/k{n}", "value": "MQ=="} for n in names]))
    client.put("a/ksame", "1", ttl_s=3600)
    client.put("a/kchanged", "2", ttl_s=3600)
    kv(line)
    assert [client.get(key, ttl=True).ttl for key in ("a/ksame", "a/kchanged")] == [HOUR, ""]


def test_marker_is_neither_exported_nor_overwritten_nor_pruned(kv, client) -> None:
    client.put(MARKER, "on host at noon", ttl_s=3600)
    client.put("a/x", "1")
    marker = client.get(MARKER)
    assert "last-run" not in kv("export a/") + kv("export --format yaml a/")
    kv(f"import {MARKER}=copy a/x=2")
    kv("import --prefix a/ --prune x=3")
    assert client.get(MARKER) == marker


def test_only_the_original_marker_counts(kv, client: SyncKvnodeClient, has_run) -> None:
    assert has_run()
    kv("cp --recurse a/ b/")
    assert [has_run("b/job"), has_run("b/job"), has_run()] == [True, False, False]
    kv(f"delete {MARKER}")
    assert has_run()


@pytest.mark.parametrize(("ttl_s", "runs"), [(3600, False), (None, True)])
def test_marker_without_an_index_counts_if_it_expires(client, has_run, ttl_s, runs: bool) -> None:
    client.put(MARKER, "on host at 2027-01-09 03:00:00 UTC", ttl_s=ttl_s)
    assert has_run() == runs


def test_permanent_key_with_the_name_of_a_marker_is_an_ordinary_key(kv, client) -> None:
    client.put(MARKER, "mine")
    assert "mine" in kv("export --format yaml a/")
    Path("x.json").write_text(kv("export a/"))
    client.delete(MARKER)
    kv("import x.json")
    kv("mv --recurse a/ b/")
    assert client.get("b/job/.last-run").value == b"mine"


def test_live_marker_is_no_difference_and_is_neither_replaced_nor_moved(
    kv, run, client, has_run
) -> None:
    assert [has_run(), has_run("b/job")] == [True, True]
    marker = client.get(MARKER)
    for folder in "ab":
        client.put(f"{folder}/x", "1")
    kv("diff --recurse a/ b/")
    Path("x.j2").write_text("{{ keys('a/')|list }}")
    assert run("render", "x.j2").stdout == "['x']"
    for line in ("cp --recurse --overwrite b/ a/", "mv --recurse a/ c/", f"mv {MARKER} c"):
        done = run("kv", *line.split())
        assert (done.exit_code, f"{MARKER} records" in done.stderr) == (1, True), line
    with pytest.raises(DoubtfulChange):
        client.move("a/", "c/", recurse=True)
    assert client.get(MARKER) == marker
    kv("cp --recurse a/ c/")
    kv("cp --recurse --overwrite b/ c/")
    kv("mv --recurse c/ d/")
    kv("mv --recurse --force a/ c/")
