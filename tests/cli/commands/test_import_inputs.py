"""Several inputs of ``kvnode kv import`` combine without a wrong result, and large ones are rejected."""

import base64
import json
import os
import resource
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def imported(run, tmp_path, *inputs):
    """Import arguments and ``(name, text)`` files, and return the values by key."""
    words = []
    for each in inputs:
        if not isinstance(each, str):
            (tmp_path / each[0]).write_text(each[1])
        words.append(each if isinstance(each, str) else str(tmp_path / each[0]))
    done = run("kv", "import", "--prefix", "mix/", *words)
    pairs = json.loads(run("kv", "list", "mix/", "-o", "json").stdout)
    return done, {pair["key"].removeprefix("mix/"): pair["value"] for pair in pairs}


BASE = ("base.yaml", "admins: [ann, bob, eve]\ndb: {host: a, port: 1}")
DB = {"db/host": "a", "db/port": "1"}


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([("prod.yaml", "admins: [ops]")], {"admins/0": "ops", **DB}),
        ([("prod.toml", "admins = []")], {"admins": "[]", **DB}),
        (
            [("prod.json", '{"admins": null, "db": {"host": "b"}}')],
            {"admins": "", **DB, "db/host": "b"},
        ),
        ([("prod.yaml", "admins: x\ndb: {}")], {"admins": "x", **DB}),
        (["admins/0=ops"], {"admins/0": "ops", "admins/1": "bob", "admins/2": "eve", **DB}),
        (
            ["db/host=b", "admins/5=x", ("prod.yaml", "admins: [ops]")],
            {"admins/0": "ops", "admins/5": "x", **DB, "db/host": "b"},
        ),
    ],
)
def test_documents_are_merged_and_other_inputs_combine_by_key(run, tmp_path, later, expected):
    assert imported(run, tmp_path, BASE, *later)[1] == expected


@pytest.mark.parametrize(
    ("later", "code"),
    [
        ([("prod.yaml", "admins: [ops]")], 1),
        ([("prod.yaml", "admins: []")], 1),
        ([("prod.yaml", "admins: [{name: a}, b, c]")], 1),
        (["--force", ("prod.yaml", "admins: [ops]")], 0),
        (["--prune", ("prod.yaml", "admins: [ops]")], 0),
        ([("prod.yaml", "admins: [a, b, c, d]\ndb: [x]\nadmin: []")], 0),
        (["admins/0=ops"], 0),
    ],
)
def test_list_is_not_mixed_with_the_items_of_an_earlier_import(run, tmp_path, later, code):
    _, before = imported(run, tmp_path, BASE)
    done, after = imported(run, tmp_path, *later)
    assert done.exit_code == code, done.stderr
    assert (after == before) == ("would remain: mix/admins/" in done.stderr) == (code == 1)


def export(name, value, **scope):
    row = {"key": "k", "flags": 0, "value": base64.b64encode(value).decode(), **scope}
    return name, json.dumps([row])


@pytest.mark.parametrize(
    ("scope", "expected"),
    [({"namespace": "red"}, {}), ({}, {}), ({"namespace": "Blue"}, {"k": "2"})],
)
def test_key_in_two_namespaces_is_rejected_across_files(run, tmp_path, scope, expected):
    files = export("a.json", b"1", namespace="blue"), export("b.json", b"2", **scope)
    done, values = imported(run, tmp_path, *files)
    assert (done.exit_code, values) == (0 if expected else 2, expected)


@pytest.mark.parametrize("options", [[], ["--dry-run"], ["--prune"], ["--prune", "--dry-run"]])
@pytest.mark.parametrize(("size", "code"), [(512 << 10, 0), ((512 << 10) + 1, 2)])
def test_dry_run_and_import_agree_on_the_size_of_a_value(run, tmp_path, options, size, code):
    done, values = imported(run, tmp_path, *options, "a=1", ("large.env", f"b={'x' * size}"))
    assert done.exit_code == code
    assert bool(values) == (not code and "--dry-run" not in options)


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
@pytest.mark.parametrize(("size", "code"), [(4096, 0), (4097, 2)])
def test_dry_run_and_import_agree_on_the_size_of_a_key(run, tmp_path, options, size, code):
    name = "k" * (size - len("mix/"))
    done, values = imported(run, tmp_path, *options, "a=1", f"{name}=1")
    assert (done.exit_code, bool(values)) == (code, not (code or options))


def _run_in_memory(size, line, directory, address):
    return subprocess.run(
        ["sh", "-c", f'"$0" -m kvnode {line}', sys.executable],
        cwd=directory,
        env=os.environ | {"KVNODE_HTTP_ADDR": address},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (size, size)),
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.gate
@pytest.mark.parametrize(
    "line",
    [
        "kv put k @huge.json",
        "kv put k - < huge.json",
        "kv import huge.json",
        "kv import .",
        "validate huge.json",
        "kv import many.yaml",
        "kv import many.toml",
        "validate many.toml",
    ],
)
def test_input_beyond_the_memory_is_rejected_by_its_limit(cluster_of_one, tmp_path, line):
    with (tmp_path / "huge.json").open("wb") as sparse:
        sparse.truncate(2 << 30)
    for name, entry in {"many.yaml": "k%d: 1\n", "many.toml": "[t%d]\na=1\n"}.items():
        if name in line:
            (tmp_path / name).write_text("".join(entry % n for n in range(10**6)))
    done = _run_in_memory(1 << 30, line, tmp_path, cluster_of_one)
    assert done.returncode in (1, 2)
    assert "the limit" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.gate
def test_input_within_its_limit_but_beyond_the_memory_names_the_cause(cluster_of_one, tmp_path):
    rows = ",".join(f'{{"key":"k{n}","flags":0,"value":""}}' for n in range(10**6))
    (tmp_path / "export.json").write_text(f"[{rows}]")
    done = _run_in_memory(400 << 20, "kv import export.json", tmp_path, cluster_of_one)
    assert (done.returncode, done.stderr.partition(";")[0]) == (1, "kvnode: out of memory")


DEV = ("base.yaml", "db: {url: dev, hosts: [a, b]}")


@pytest.mark.parametrize(
    ("later", "message"),
    [
        (("prod.yaml", "db.url: prod"), "db.url would not replace db/url"),
        (("prod.properties", "db.url=prod"), "db.url would not replace db/url"),
        ("db.url=prod", "db.url would not replace db/url"),
        (("prod.yaml", "db.hosts: [a]"), "db.hosts/0 would not replace db/hosts/0"),
        (("prod.yaml", "db.hosts: []"), "db.hosts would not replace db/hosts/0"),
        (("prod.properties", "db.hosts[1]=c"), "db.hosts[1] would not replace db/hosts/1"),
    ],
)
def test_setting_that_a_layer_spells_differently_stops_the_import(run, tmp_path, later, message):
    done, stored = imported(run, tmp_path, DEV, later)
    assert (done.exit_code, stored, message in done.stderr) == (2, {}, True), done.stderr
    assert imported(run, tmp_path, "--force", DEV, later)[1]["db/url"] == "dev"


def test_documents_of_one_file_are_layers_too(run, tmp_path):
    profiles = ("all.yaml", "db.url: dev\n---\ndb: {url: prod}")
    done, stored = imported(run, tmp_path, "--document=all", profiles)
    assert ("db/url would not replace db.url" in done.stderr, stored) == (True, {})


@pytest.mark.parametrize("later", ["db.user: x", "db.url: dev", "db: {url: a}\ndb.url: b"])
def test_dotted_name_that_hides_no_override_is_stored(run, tmp_path, later):
    done, stored = imported(run, tmp_path, DEV, ("prod.yaml", later))
    assert (done.exit_code, sum("." in key for key in stored)) == (0, 1)


@pytest.mark.parametrize("base", [("base.env", "DB_HOST=db.prod"), "DB_HOST=db.prod"])
def test_layer_expands_the_variables_of_earlier_layers(run, tmp_path, monkeypatch, base):
    monkeypatch.setenv("DB_HOST", "laptop")
    layer = ("prod.env", "URL=pg://${DB_HOST:-localhost}")
    assert imported(run, tmp_path, "--variables=expand", base, layer)[1]["URL"] == "pg://db.prod"
    assert imported(run, tmp_path, "--variables=expand", layer, base)[1]["URL"] == "pg://laptop"


@pytest.mark.parametrize("name", ["prod.yaml", "prod.env", "prod.toml", "prod.properties"])
def test_empty_layer_is_named(run, tmp_path, name):
    assert f"{name} has no keys" in imported(run, tmp_path, BASE, (name, ""))[0].stderr
    assert "has no keys" not in imported(run, tmp_path, BASE, "a=1")[0].stderr


def test_documents_are_chosen_only_in_files_that_have_several(run, tmp_path):
    base, profiles = ("base.yaml", "z: 0"), ("all.yaml", "a: 1\n---\nb: 2\n---\nc: 3")
    assert imported(run, tmp_path, "--document=1,4", base, profiles)[0].exit_code == 2
    assert imported(run, tmp_path, "--document=2", base, BASE)[0].exit_code == 2
    stored = imported(run, tmp_path, "--document=1,3", base, profiles)[1]
    assert stored == {"z": "0", "a": "1", "c": "3"}


def test_toml_error_names_the_version(run, tmp_path):
    assert "not TOML 1." in imported(run, tmp_path, ("a.toml", "a = {"))[0].stderr
