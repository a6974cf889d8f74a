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
