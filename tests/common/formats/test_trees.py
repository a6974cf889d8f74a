"""JSON, YAML and TOML documents keep their structure, as independent parsers read it."""

import json
import tomllib

import pytest
import yaml
from ruamel.yaml import YAML

from kvnode.common.formats import FileFormat, Item, read, write
from kvnode.common.formats.names import is_addressable
from kvnode.common.formats.options import ReadOptions

DOCUMENT = {
    "hosts": [f"h{n}" for n in range(12)], "rules": [{"a": [1]}, {"b": True}], "ratio": 0.5,
    "empty": {"list": [], "mapping": {}, "string": "", "lookalike": "[]"},
    "shards": {"0": "a", "1": {"0": "b"}}, "labels": {"example.org/name": "x"},
    "paths": {"/health": {"get": "x"}, "/": "x", "..": "x", "a\tb": "x", "": {"a": "x"}, "%": "x"},
    "strings": ["08540", "123456e78", "1.10", "n", "0o7", "1_000", "1:30", "null", "2024-01-02", "-0"],
    "y": "on",
}  # fmt: skip
PARSERS = {
    "json": json.loads, "toml": tomllib.loads, "yaml 1.1": yaml.safe_load,
    "yaml 1.2": YAML(typ="safe", pure=True).load,
}  # fmt: skip


@pytest.mark.parametrize("parser", PARSERS)
def test_document_comes_back_unchanged(parser: str) -> None:
    document = DOCUMENT if parser == "toml" else DOCUMENT | {"password": None}
    items = read(json.dumps(document).encode(), "a.json")
    assert all(is_addressable(item.key) for item in items)
    exported = write(items, FileFormat(parser.split()[0]), typed=True)
    assert PARSERS[parser](exported.decode()) == document


def test_ordinary_keys_have_no_flags_and_values_stay_strings() -> None:
    items = read(b"hosts: [a]\npaths: {/health: 1}\n", "a.yaml")
    assert items == [Item("hosts/0", b"a"), Item("paths/%2Fhealth", b"1")]
    assert write(items, FileFormat.yaml) == b"hosts:\n- a\npaths:\n  /health: '1'\n"


def test_configmap_quotes_what_kubectl_would_convert() -> None:
    items = [Item("y", b"n"), Item("zip", b"08540"), Item("commit", b"123456e78")]
    data = b"data:\n  'y': 'n'\n  zip: '08540'\n  commit: '123456e78'\n"
    assert write(items, FileFormat.configmap).endswith(data)


def test_keys_changed_since_the_import_are_exported() -> None:
    items = [*read(b"x: []", "a.yaml"), Item("x/0", b"a"), Item("gap/1", b"b"), Item("p//q", b"c")]
    expected = {"x": ["a"], "gap": {"1": "b"}, "p": {"/q": "c"}}
    assert json.loads(write(items, FileFormat.json)) == expected


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.yaml", "password:\nx: []\n", {"password": b"", "x": b"[]"}),
        ("a.yaml", "", {}),
        ("a.yaml", "---\n# nothing\n---\na: 1\n---\n", {"a": b"1"}),
        ("a.yaml", "apiVersion: v1\nkind: ConfigMap\ndata:\n  a:\n", {"a": b""}),
        ("a.toml", "a = []\n[b]\n", {"a": b"[]", "b": b"{}"}),
        ("", '// a\n{"u": "x://y/*z*/,]", /* b */ "l": [1,], // c\n}', {"u": b"x://y/*z*/,]", "l/0": b"1"}),
        ("", '{"key":"license","value":"abcd"}', {"key": b"license", "value": b"abcd"}),
    ],
)  # fmt: skip
def test_ordinary_file_is_accepted(name: str, text: str, expected: dict[str, bytes]) -> None:
    assert {item.key: item.value for item in read(text.encode(), name)} == expected


def test_later_document_overrides_values_and_replaces_lists() -> None:
    text = b"a: {b: 1, l: [x, y]}\n---\na: {l: [z]}\n"
    merged = read(text, "a.yaml", options=ReadOptions(documents="all"))
    assert merged == [Item("a/b", b"1"), Item("a/l/0", b"z")]
    with pytest.raises(ValueError, match="no document '3'"):
        read(text, "a.yaml", options=ReadOptions(documents="3"))


def test_words_that_only_yaml_1_1_reads_as_booleans_stay_strings() -> None:
    items = read(b"on: {push: no}\ndebug: True\n", "a.yaml")
    assert write(items, FileFormat.yaml, typed=True) == b"debug: True\n'on':\n  push: 'no'\n"
    assert tomllib.loads(write(items, FileFormat.toml, typed=True).decode())["debug"] == "True"


def test_key_left_by_an_earlier_release_is_named_when_it_collides() -> None:
    items = [Item("paths//health", b"old"), *read(b"paths: {/health: new}", "a.yaml")]
    with pytest.raises(ValueError, match=r"paths//health, paths/%2Fhealth would .* --prune"):
        write(items, FileFormat.yaml)
