"""``exec``, ``sync``, ``render`` and ``kv export`` select the same keys for a prefix."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvnode.cli.watching.prefixes import relative_items
from tests.cli.shared_nodes import Run

KEYS = ("shop/=", "shop/A=1", "shop/sub/=", "shop-prod/B=2", "app/DB_HOST=3", "web-prod/A=4")


@pytest.fixture
def environments(run: Run, monkeypatch: pytest.MonkeyPatch) -> list[dict[bytes, bytes]]:
    """Store the keys, and record the environment of each program that ``exec`` starts."""
    assert run("kv", "import", *KEYS).exit_code == 0
    started: list[dict[bytes, bytes]] = []
    monkeypatch.setattr("os.execvpe", lambda _file, _words, variables: started.append(variables))
    return started


@pytest.mark.parametrize(
    ("prefix", "expected"), [("shop", {"A": "1"}), ("app/DB_", {"HOST": "3"}), ("web/", {})]
)
def test_commands_agree(
    run: Run, environments: list, tmp_path: Path, prefix: str, expected: dict[str, str]
) -> None:
    assert ("no keys under" in run("exec", "--pristine", prefix, "env").stderr) == (not expected)
    assert environments == [{name.encode(): value.encode() for name, value in expected.items()}]
    assert json.loads(run("kv", "export", "--format", "json", prefix).stdout or "{}") == expected
    (tmp_path / "t").write_text(f"{{{{ keys('{prefix}') | tojson }}}}")
    assert json.loads(run("render", str(tmp_path / "t")).stdout) == expected
    run("sync", "--once", prefix, str(tmp_path / "out"))
    assert {file.name: file.read_text() for file in tmp_path.glob("out/[!.]*")} == expected


def test_partial_name_selects_numbered_folders(
    run: Run, environments: list, tmp_path: Path
) -> None:
    run("kv", "import", "up/web1/addr=a", "up/web-2/addr=b", "up/web-prod/addr=c")
    (tmp_path / "t").write_text("{{ keys('up/web') | tojson }}")
    rendered = run("render", str(tmp_path / "t"))
    assert json.loads(rendered.stdout) == {"1/addr": "a", "-2/addr": "b"}
    assert "up/web-prod/" in rendered.stderr
    assert run("kv", "export", "--format=properties", "up/web").stdout == "-2/addr=b\n1/addr=a\n"
    run("exec", "--pristine", "up/web", "env")
    assert environments == [{b"_1_ADDR": b"a", b"_2_ADDR": b"b"}]


@pytest.mark.parametrize("prefix", ["web", "tenant1"])
def test_name_that_matches_only_other_folders_is_an_error(
    run: Run, environments: list, tmp_path: Path, prefix: str
) -> None:
    run("kv", "put", "tenant10/a", "1")
    (tmp_path / "t").write_text(f"{{{{ keys('{prefix}') }}}}")
    for line in (f"render {tmp_path}/t", f"exec {prefix} env", f"kv export --format=json {prefix}"):
        done = run(*line.split())
        assert (bool(done.exit_code), done.stdout, environments) == (True, "", [])
        assert "is ambiguous" in done.stderr


@pytest.mark.parametrize("folder", ["cachet", "cache2go", "cacheé"])
def test_name_does_not_select_a_folder_with_a_longer_word(
    run: Run, environments: list, tmp_path: Path, folder: str
) -> None:
    run("kv", "put", f"{folder}/secret", "hidden")
    (tmp_path / "t").write_text("{{ keys('cache') }}")
    lines = (
        "exec --pristine --prefix shop/ --prefix cache -- env",
        f"render {tmp_path}/t",
        "kv export --format=json cache",
    )
    for line in lines:
        done = run(*line.split())
        assert (bool(done.exit_code), done.stdout, environments) == (True, "", [])
        assert "'cache/'" in done.stderr
        assert f"'{folder}/' for" in done.stderr

    run("kv", "import", "cache1/a=1", "cache2.example/a=2")
    for line in lines:
        done = run(*line.split())
        assert done.exit_code == 0
        assert f"does not select folders such as '{folder}/'" in done.stderr
        assert "hidden" not in done.stdout
    assert sorted(environments[0].values()) == [b"1", b"1", b"2"]


def test_numbered_name_selects_a_lettered_folder_but_not_a_word() -> None:
    keys = ("web1a/addr", "web1backup/addr", "web10/addr")
    pairs = [SimpleNamespace(key=key, value=b"1", flags=0) for key in keys]
    assert [item.key for item in relative_items("web1", pairs)] == ["a/addr"]


def test_later_prefix_overrides_an_earlier_one(run: Run, environments: list) -> None:
    run("exec", "--pristine", "shop", "shop-prod/", "web-prod/", "--", "env")
    run("exec", "--pristine", "-prefix", "web-prod", "-prefix", "shop", "env")
    assert environments == [{b"A": b"4", b"B": b"2"}, {b"A": b"1"}]


@pytest.mark.usefixtures("environments")
def test_consul_export_keeps_the_literal_prefix_and_warns(run: Run) -> None:
    exported = run("kv", "export", "shop")
    assert "shop-prod/B" in exported.stdout
    assert "keys outside shop/ are included: 1" in exported.stderr


def test_folder_replaces_a_watched_partial_name_once_it_exists() -> None:
    def selected(*keys: str) -> list[str]:
        pairs = [SimpleNamespace(key=key, value=b"1", flags=0) for key in keys]
        return [item.key for item in relative_items("shop", pairs)]

    assert selected("shopper") == ["per"]
    assert selected("shop/db/host", "shopper") == ["db/host"]


@pytest.mark.usefixtures("environments")
def test_sync_takes_a_word_that_matches_only_other_folders_as_a_folder(
    run: Run, tmp_path: Path
) -> None:
    assert "no keys under 'web'" in run("sync", "--once", "web", str(tmp_path)).stderr
    assert list(tmp_path.glob("[!.]*")) == []


def test_sync_takes_a_word_that_matches_keys_as_a_partial_name(run: Run, tmp_path: Path) -> None:
    run("kv", "import", "up/web1=a", "up/web2=b", "up/db=c")
    assert run("sync", "--once", "up/web", str(tmp_path)).exit_code == 0
    assert sorted(file.read_text() for file in tmp_path.glob("[!.]*")) == ["a", "b"]
