"""``kvnode kv export``, ``kv import``, ``sync``, ``operator autopilot``, and the variables of ``exec``."""

import base64
import json
from pathlib import Path

import pytest
import yaml

from kvnode.cli.commands.watch import variables
from kvnode.common.formats import Item
from kvnode.common.formats.consul import parse
from kvnode.common.formats.folders import write_folder
from tests.cli.shared_nodes import Run
from tests.cli.writes import undo_line
from tests.support import archives


@pytest.mark.integration
def test_export_and_import_round_trip(run: Run, tmp_path: Path) -> None:
    """Binary values, flags and unusual names survive in the format of ``consul kv export``."""
    values = {f"exp/{n:03}": bytes([n, 255 - n]) for n in range(40)} | {"exp/ç: x": b""}
    for number, (key, value) in enumerate(values.items()):
        file = tmp_path / "value"
        file.write_bytes(value)
        assert run("kv", "put", "--flags", str(number), key, f"@{file}").exit_code == 0
    exported = run("kv", "export", "exp/").stdout_bytes
    rows = json.loads(exported)
    assert list(rows[0]) == ["key", "flags", "value"]
    assert [row["key"] for row in rows] == sorted(values, key=str.encode)
    run("kv", "delete", "--recurse", "exp/")
    done = run("kv", "import", stdin=exported)
    assert (done.exit_code, done.stderr) == (
        0,
        "imported 41 keys: created 41\n" + undo_line(run, "exp/"),
    )
    assert run("kv", "export", "exp/").stdout_bytes == exported
    file = tmp_path / "export.json"
    file.write_bytes(exported)
    assert run("kv", "import", "--prefix", "copy/", f"@{file}").exit_code == 0
    assert len(json.loads(run("kv", "export", "copy/exp/").stdout)) == 41


def scoped_entry(key: str, value: str, **scope: str) -> dict[str, object]:
    return {"key": key, "flags": 0, "value": base64.b64encode(value.encode()).decode(), **scope}


@pytest.mark.parametrize(
    "other", [{"namespace": "green"}, {}, {"Namespace": "blue", "Partition": "eu"}]
)
def test_key_that_differs_between_scopes_is_rejected_before_any_write(
    run: Run, other: dict[str, str]
) -> None:
    export = json.dumps([
        scoped_entry("clash/first", "1"),
        scoped_entry("clash/url", "one secret", namespace="blue"),
        scoped_entry("clash/url", "another secret", **other),
    ]).encode()  # fmt: skip
    for arguments in ((), ("--from", "@-#clash/"), ("--prefix", "clash/", "--prune")):
        done = run("kv", "import", *arguments, stdin=export)
        assert done.exit_code == 2
        assert "'clash/url' differs between the namespace 'blue' and" in done.stderr
        assert "secret" not in done.stderr
    assert json.loads(run("kv", "export", "clash/").stdout) == []


@pytest.mark.parametrize(
    ("first", "second", "is_warned"),
    [
        (("old", "blue"), ("new", "Blue"), True),
        (("new", "blue"), ("new", "green"), True),
        (("old", ""), ("new", "default"), False),
    ],
)
def test_scopes_that_lose_no_value_are_imported(
    run: Run, first: tuple[str, str], second: tuple[str, str], is_warned: bool
) -> None:
    rows = [scoped_entry("merged/url", value, namespace=name) for value, name in (first, second)]
    done = run("kv", "import", json.dumps(rows))
    assert (done.exit_code, "warning: kvnode has no namespaces" in done.stderr) == (0, is_warned)
    assert run("kv", "get", "merged/url").stdout.strip() == "new"


@pytest.mark.parametrize("kind", ["export", "archive"])
def test_conflict_between_scopes_blocks_only_its_own_prefix(
    run: Run, tmp_path: Path, kind: str
) -> None:
    rows = [("both/url", "b", "blue"), ("only/url", kind, "blue"), ("both/url", "g", "green")]
    file = tmp_path / kind
    if kind == "export":
        file.write_text(json.dumps([scoped_entry(k, v, namespace=name) for k, v, name in rows]))
    else:
        keys = [
            archives.key(k.encode(), v.encode(), Namespace=name.encode()) for k, v, name in rows
        ]
        file.write_bytes(archives.archive(archives.state(keys)))
        done = run("kv", "export", "--snapshot", str(file))
        assert (done.exit_code, done.stdout) == (2, "")
    done = run("kv", "import", "--from", f"@{file}#both/")
    assert (done.exit_code, "'both/url' differs between" in done.stderr) == (2, True)
    assert run("kv", "import", "--from", f"@{file}#only/").exit_code == 0
    assert run("kv", "get", "only/url").stdout.strip() == kind


def test_empty_export_is_an_empty_array(run: Run) -> None:
    assert json.loads(run("kv", "export", "nothing/").stdout) == []
    assert run("kv", "import", "[]").exit_code == 0


@pytest.mark.integration
@pytest.mark.parametrize(
    "document",
    [
        "", "{", "7", "[7]", '[{"flags":0}]', '[{"key":""}]', '[{"key":1}]', '[{"key":"a","flags":-1}]',
        '[{"key":"a","flags":"1"}]', '[{"key":"a","value":7}]', '[{"key":"a","value":"§"}]',
        '[{"key":"ok","value":"eA=="},{"key":"a","value":"eA"}]',
    ],
)  # fmt: skip
def test_invalid_export_is_rejected_before_anything_is_stored(run: Run, document: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse(document.encode())
    done = run("kv", "import", stdin=document.encode())
    assert done.exit_code == 2
    assert "not a valid export" in done.stderr
    assert run("kv", "get", "ok").exit_code == 1


def test_export_warns_about_keys_that_are_not_utf8(run: Run) -> None:
    odd = b"bytes/caf\xe9".decode(errors="surrogateescape")
    assert run("kv", "put", odd, "x").exit_code == 0
    assert "were renamed in the JSON: 1" in run("kv", "export", "bytes/").stderr
    assert run("kv", "delete", odd).exit_code == 0
    assert run("kv", "export", "bytes/").stderr == ""


ENTRY = '{"LockIndex":0,"Key":"a","Flags":42,"Value":"eA==","CreateIndex":13,"ModifyIndex":18}'


@pytest.mark.parametrize(
    "document",
    [
        f"[{ENTRY}]",
        '[{"key":"a","Flags":42,"Value":"eA=="}]',
        '[{"KEY":"a","FLAGS":42,"VALUE":"eA=="}]',
        '[{"key":"a","flags":42,"value":"eA==\\r\\n"}]',
        '[{"key":"a","flags":42,"value":"e\\nA=="}]',
        '[{"key":"a","flags":42,"value":"x","value_base64":"eA=="}]',
        ENTRY,
        '[{"key":"a","value":"eQ=="},{"key":"a","flags":42,"value":"eA=="}]',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_export_variants_and_encodings_are_accepted(document: str, encoding: str) -> None:
    """Field names are case-insensitive, base64 may be wrapped, and PowerShell saves UTF-16."""
    assert parse(f"\r\n{document}\r\n".encode(encoding)) == [("a", b"x", 42, "")]


def test_empty_value_must_be_explicit() -> None:
    assert parse(b'[{"key":"a","flags":null,"value":null},{"key":"b","value":""}]') == [
        ("a", b"", 0, ""),
        ("b", b"", 0, ""),
    ]
    with pytest.raises(ValueError, match="b: missing value"):
        parse(b'[{"key":"b","flags":7}]')


def test_malformed_json_is_rejected() -> None:
    with pytest.raises(ValueError, match="unexpected data after the JSON document"):
        parse(b"[][]")
    with pytest.raises(ValueError, match="invalid UTF-8 at byte 9"):
        parse(b'[{"key":"\xe9","value":""}]')


def test_at_sign_before_a_file_name_is_optional(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "my export.json"
    file.write_text('[{"key":"named/a","value":"eA=="}]')
    for given in (str(file), f"@{file}", file.read_text()):
        assert run("kv", "import", given).exit_code == 0
        assert run("kv", "get", "named/a").stdout == "x"
        run("kv", "delete", "named/a")
    missing = run("kv", "import", "app.json")
    assert (missing.exit_code, missing.stderr) == (
        2,
        "kvnode: app.json: No such file or directory\n",
    )


def test_invalid_key_is_named_before_anything_is_stored(run: Run) -> None:
    rows = [{"key": "mid/a", "value": ""}, {"key": "/slash", "value": ""}]
    done = run("kv", "import", stdin=json.dumps(rows).encode())
    assert done.exit_code == 2
    assert "'/slash' cannot be a key" in done.stderr
    assert run("kv", "get", "mid/a").exit_code == 1


def test_dry_run_and_prune(run: Run, tmp_path: Path) -> None:
    """An import is one transaction, so all its keys have the same index."""
    file = tmp_path / "app.yaml"
    file.write_text("db:\n  host: one\n  port: 5432\n")
    assert run("kv", "import", "--prefix", "tree/", str(file), "color=red").exit_code == 0
    rows = json.loads(run("kv", "list", "-o", "json", "tree/").stdout)
    first = [row["modify_index"] for row in rows]
    assert len(first) == 3
    assert len(set(first)) == 1
    run("kv", "put", "tree-other", "stays")
    file.write_text("db:\n  host: two\n  port: 5432\n  name: x\n")
    words = ("kv", "import", "--prefix", "tree/", "--prune", str(file))
    shown = run(*words, "--dry-run")
    assert shown.stdout == "- tree/color\n~ tree/db/host\n+ tree/db/name\n"
    assert shown.stderr.splitlines()[1:] == ["would add 1 key, change 1, remove 1; 1 unchanged"]
    assert json.loads(run(*words, "--dry-run", "-o", "json").stdout) == {
        "drift_known": False,
        "add": ["tree/db/name"], "change": ["tree/db/host"], "remove": ["tree/color"], "same": 1,
    }  # fmt: skip
    assert run("kv", "get", "tree/color").stdout == "red"
    assert run(*words).stderr.startswith("removing 1 keys under tree/\n")
    exported = run("kv", "export", "--format", "yaml", "tree/")
    assert exported.stdout == "db:\n  host: two\n  name: x\n  port: '5432'\n"
    assert run("kv", "get", "tree-other").exit_code == 0
    for prefix in ("", "tree"):
        assert run("kv", "import", "--prefix", prefix, "--prune", str(file)).exit_code == 2
    rejected = run("kv", "export", "--format", "env", "tree/")
    assert (rejected.exit_code, rejected.stdout) == (1, "")
    assert "env cannot represent db/host, db/name, db/port;" in rejected.stderr


def test_inline_values_may_be_long_or_binary(run: Run) -> None:
    odd = b"\xff".decode(errors="surrogateescape")
    words = ("kv", "import", "--prefix", "odd/", f".a={'x' * 5000}", f".b={odd}")
    assert run(*words, "--dry-run").stdout == "+ odd/.a\n+ odd/.b\n"
    assert run(*words).exit_code == 0
    assert run("kv", "get", "odd/.a").stdout == "x" * 5000
    assert run("kv", "get", "odd/.b").stdout_bytes == b"\xff"


def test_folder_markers_are_exported_only_in_consul_format(run: Run) -> None:
    for key, value in (("ui/", ""), ("ui/db/", ""), ("ui/name", "x")):
        assert run("kv", "put", key, value).exit_code == 0
    assert run("kv", "export", "--format", "env", "ui/").stdout == "name=x\n"
    assert run("kv", "export", "--format", "env", "ui/db/").exit_code == 1
    assert len(json.loads(run("kv", "export", "ui/").stdout)) == 3


def test_directory_round_trip_through_sync(run: Run, tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "db").mkdir(parents=True)
    (source / "db" / "host").write_bytes(b"\xffone\r\n")
    (source / "name").write_bytes(b"")
    assert run("sync", "--push", str(source), "pushed").exit_code == 0
    assert run("sync", "--once", "pushed", str(target)).exit_code == 0
    assert (target / "db" / "host").read_bytes() == b"\xffone\r\n"
    (source / "name").unlink()
    assert run("sync", "--push", "--prune", str(target), "pushed/").exit_code == 0
    assert run("kv", "list", "pushed").stdout == "pushed/db/host\npushed/name\n"
    assert run("sync", "--push", "--prune", str(source), "pushed/").exit_code == 0
    assert run("kv", "list", "pushed").stdout == "pushed/db/host\n"
    for words in (("--once", "none/"), ("--prune", "pushed/"), ("--push", "none")):
        assert run("sync", *words, str(target)).exit_code != 0
    rejected = run("sync", "pushed", __file__)
    assert rejected.exit_code == 2
    assert "is not a directory" in rejected.stderr


def test_autopilot_configuration_and_health(run: Run) -> None:
    before = json.loads(run("operator", "autopilot", "get-config", "-o", "json").stdout)
    changed = run("operator", "autopilot", "set-config", "--no-cleanup-dead-servers",
                  "--last-contact-threshold", "2s")  # fmt: skip
    assert changed.exit_code == 0
    after = json.loads(run("operator", "autopilot", "get-config", "-o", "json").stdout)
    assert after["LastContactThreshold"] == "2s"
    assert after["CleanupDeadServers"] is False
    assert after["MaxTrailingLogs"] == before["MaxTrailingLogs"]
    assert run("operator", "autopilot", "set-config").exit_code == 2
    bad = run("operator", "autopilot", "set-config", "--last-contact-threshold", "soon")
    assert bad.exit_code == 2
    assert "invalid duration" in bad.stderr
    healthy = run("operator", "autopilot", "health")
    assert healthy.exit_code == 0
    assert "healthy" in healthy.stdout


# -- variables of kvnode exec


@pytest.mark.parametrize("saved", [b"db.local", b"db.local\n", b"\xef\xbb\xbfdb.local\r\n"])
def test_variable_has_no_bom_or_trailing_newline(saved: bytes) -> None:
    """``echo db.local | kvnode kv put app/host -`` stores a newline, which would break the host name."""
    assert variables({"p/": [Item("host", saved)]}, upper=True) == {b"HOST": b"db.local"}


def test_keys_map_to_valid_variable_names() -> None:
    items = [Item("a/b", b"1"), Item("1st", b"2"), Item("ü", b"3"), Item("folder/", b"4")]
    assert variables({"p/": items}, upper=True) == {b"A_B": b"1", b"_1ST": b"2", b"_": b"3"}
    with pytest.raises(ValueError, match="both be A_B"):
        variables({"": [Item("a/b", b""), Item("a-b", b"")]}, upper=True)
    with pytest.raises(ValueError, match="zero byte"):
        variables({"": [Item("a", b"\0")]}, upper=True)


@pytest.mark.parametrize(
    ("name", "text", "value", "option"),
    [
        ("a.ini", "a = 5432 ;default", "5432", "--ini-dialect"),
        ("a.env", "a=pa$word", "pa$word", "--variables"),
        ("a.properties", "a=first\n#---\nb=2", "first", "--document"),
        ("unnamed", "a=${b}", "${b}", "--format"),
    ],
)
def test_doubtful_line_is_imported_with_a_warning(
    run: Run, tmp_path: Path, name: str, text: str, value: str, option: str
) -> None:
    (tmp_path / name).write_text(text)
    done = run("kv", "import", str(tmp_path / name))
    assert (done.exit_code, run("kv", "get", "a").stdout) == (0, value)
    assert option in done.stderr
    assert value not in done.stderr.replace(str(tmp_path), "")


def test_numbered_keys_can_be_exported_as_a_mapping(run: Run) -> None:
    run("kv", "put", "hosts/0", "a")
    for flags, hosts in (((), ["a"]), (("--no-lists",), {"0": "a"})):
        assert json.loads(run("kv", "export", "--format=json", *flags).stdout) == {"hosts": hosts}


def test_job_of_the_configmap_example_imports_every_name(run: Run, tmp_path: Path) -> None:
    job = Path(__file__).parents[3] / "k8s/examples/configmap/import.yaml"
    pod = yaml.safe_load(job.read_text())["spec"]["template"]["spec"]
    data = {"app-env": {"db.host": b"x", "log-level": b"y"}, "app-files": {"app.toml": b"a = 1"}}
    volumes = {each["name"]: data[each["configMap"]["name"]] for each in pod["volumes"]}
    (container,) = pod["containers"]
    for mount in container["volumeMounts"]:
        write_folder(tmp_path / mount["mountPath"][1:], volumes[mount["name"]])
    for line in container["command"][-1].splitlines():
        _, *arguments, folder = line.split()
        assert run(*arguments, f"{tmp_path}{folder}").exit_code == 0
    assert run("kv", "list").stdout.split() == [
        "app/db.host",
        "app/files/app.toml",
        "app/log-level",
    ]
    assert run("kv", "get", "app/db.host").stdout == "x"
