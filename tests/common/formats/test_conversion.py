"""Every file format, encoding and line ending yields the same keys."""

import re

import pytest

from kvnode.common.formats import FileFormat, Item, read, write
from tests.common.formats.imported import values

WANTED = {"db/host": b"db.local", "db/port": b"0543", "greeting": "grüß dich".encode()}
FLAT = {name.replace("/", "."): value for name, value in WANTED.items()}

FILES = {
    "export.json": (
        '[{"key":"db/host","flags":0,"value":"ZGIubG9jYWw="},{"key":"db/port","value":"MDU0Mw=="},\n'
        '{"Key":"greeting","Value":"Z3LDvMOfIGRpY2g=","LockIndex":0}]\n',
        WANTED,
    ),
    "tree.json": (
        '{"db": {"host": "db.local", "port": "0543"},\n"greeting": "grüß dich"}\n',
        WANTED,
    ),
    "tree.yaml": ("db:\n  host: db.local\n  port: 0543\n# hello\ngreeting: grüß dich\n", WANTED),
    "tree.toml": (
        'greeting = "grüß dich"\n[db]\nhost = "db.local" # here\nport = "0543"\n',
        WANTED,
    ),
    "sections.ini": (
        "greeting = grüß dich\n\n[db]\nhost = 'db.local' ; here\n; old\nport = 0543 # new\n",
        WANTED,
    ),
    "app.properties": (
        "db.host=db.local\n! old\ndb.port : 0543\ngreeting = gr\\u00fcß dich\n",
        FLAT,
    ),
    ".env": (
        "export db.host=db.local\n\ndb.port='0543' # old\ngreeting=\"grüß dich\"\n",
        FLAT,
    ),
    "configmap.yaml": (
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: app}\ndata:\n  db.host: db.local\n"
        '  db.port: "0543"\nbinaryData:\n  greeting: Z3LDvMOfIGRpY2g=\n',
        FLAT,
    ),
    "secret.json": (
        '{"apiVersion": "v1", "kind": "Secret", "data": {"db.host": "ZGIubG9jYWw=", "greeting": "eA=="},\n'
        '"stringData": {"db.port": "0543", "greeting": "grüß dich"}}',
        FLAT,
    ),
    "list.yaml": (
        "apiVersion: v1\nkind: List\nitems:\n- {apiVersion: v1, kind: ConfigMap, metadata: {name: db},"
        ' data: {host: db.local, port: "0543"}}\n'
        "- {apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {b: grüß dich}}\n",
        {"db/host": b"db.local", "db/port": b"0543", "a/b": "grüß dich".encode()},
    ),
    "documents.yaml": (
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {x: '1'}\n---\n"
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: b}\ndata: {x: '2'}\n",
        {"a/x": b"1", "b/x": b"2"},
    ),
}


@pytest.mark.parametrize("name", FILES)
def test_every_encoding_and_line_end_gives_the_same_keys(name: str) -> None:
    text, wanted = FILES[name]
    for saved in (text, text.rstrip(), text.replace("\n", "\r\n"), "\n" + text + "\n\n"):
        for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"):
            assert values(read(saved.encode(encoding), name)) == wanted, (saved, encoding)


@pytest.mark.parametrize("name", [name for name in FILES if name != ".env"])
def test_format_is_detected_from_the_content(name: str) -> None:
    text, wanted = FILES[name]
    if name == "app.properties":
        text = text.replace(" : ", " = ").replace("\\u00fc", "ü").replace("! old", "# old")
    assert values(read(text.encode())) == wanted


def test_unnamed_env_file_is_accepted_only_if_unambiguous() -> None:
    assert values(read(b"A=1\nB=two # 2\nC='3 4'\n")) == {"A": b"1", "B": b"two", "C": b"3 4"}
    with pytest.raises(ValueError, match="could be ini or properties or env"):
        read(b"A=C\\:x\n")


ODD = {
    "plain": b"x", "empty": b"", "number": b"1.10", "yes": b"yes", "null": b"~", "date": b"2024-01-02",
    "spaces": b"  x \t", "quotes": b"\"it's\" $HOME ${X} `id` \\n \\", "lines": b"a\n\n  b\n",
    "windows": b"a\r\nb", "unicode": "ü🎉\u2028\x85\x7f\x01".encode(), "bytes": b"\xff\0",
    "comment": b"a # b", "hash": b"#a", "a.b-c": b"4", "injected": b"x\n[other]\ny = 1\nZ=2",
    "a/b/c": b"1", "a/b/d": b"2", "a/b": b"3", "with space": b"6", "=": b"7",
    "[s]/k:": b"8", "#n": b"9",
}  # fmt: skip
SLASHES = {"a/b/c", "a/b/d", "a/b", "[s]/k:"}
UNSUPPORTED = {
    FileFormat.consul: set(), FileFormat.yaml: set(),
    FileFormat.json: {"bytes"}, FileFormat.toml: {"bytes"}, FileFormat.properties: {"bytes"},
    FileFormat.ini: {"bytes", "lines", "windows", "=", "[s]/k:", "#n"},
    FileFormat.env: {"bytes", "windows", "with space", "=", "#n"} | SLASHES,
    FileFormat.dotenv: {"bytes", "quotes", "with space", "=", "#n"} | SLASHES,
    FileFormat.shell: {"bytes", "windows", "a.b-c", "with space", "=", "#n"} | SLASHES,
    FileFormat.configmap: {"with space", "=", "#n"} | SLASHES,
    FileFormat.secret: {"with space", "=", "#n"} | SLASHES,
}  # fmt: skip


@pytest.mark.parametrize("form", FileFormat)
def test_key_round_trips_or_is_rejected_by_name(form: FileFormat) -> None:
    odd = {key: Item(key, value) for key, value in ODD.items()}
    for key in UNSUPPORTED[form]:
        with pytest.raises(ValueError, match=re.escape(f"cannot represent {key};")):
            write([odd.pop(key)], form, "app")
    for item in odd.values():
        assert values(read(write([item], form, "app"), form=form)) == values([item])
    if form is FileFormat.ini:
        del odd["spaces"]  # its quotes rule out the Python dialect, which "injected" needs
    assert values(read(write([*odd.values()], form, "app"), form=form)) == {k: ODD[k] for k in odd}


@pytest.mark.parametrize(
    ("name", "text", "why"),
    [
        ("a.env", "A=1\nB=${A}/x\n", "line 2: B contains a .* reference"),
        ("a.env", "A=1\nsecret\n", "line 2 is not NAME=value"),
        ("a.env", "A='1\n2'\n\n# B\nsecret\n", "line 5 is not NAME=value"),
        ("a.env", 'A="secret\nB=1\n', "line 1: A has an unterminated quote"),
        ("a.yaml", "a: 1\nb: 2\na: 3\n", "line 3: a appears twice"),
        ("a.yaml", "a:\n\tb: secret\n", "line 2: "),
        ("a.yaml", "a: &x [*x]\n", "contains itself"),
        ("a.yaml", "a: !vault secret\n", "a key cannot store a tag"),
        ("a.yaml", "a: 1\n---\nb: 2\n", "2 documents; choose one with --document"),
        ("a.yaml", "just text", "expected a mapping"),
        ("a.yaml", "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\n", "Pod web is neither"),
        ("a.yaml", "apiVersion: v1\nkind: ConfigMap\ndata: [secret]\n", "data is not an object"),
        ("a.yaml", "apiVersion: v1\nkind: ConfigMap\ndata: {~: secret}\n", "data is not an object"),
        ("a.yaml", "apiVersion: v1\nkind: Pod\nmetadata: secret\n", "metadata is not an object"),
        (
            "a.yaml",
            "apiVersion: v1\nkind: List\nitems: [secret]\n",
            "one of items is not an object",
        ),
        ("a.yaml", "apiVersion: v1\nkind: List\nitems: secret\n", "items is not a list"),
        ("a.json", '{"b": 0, "a": 1, "a": 2}', "a appears twice"),
        ("a.json", '[{"name": "a"}]', "an array is read as a Consul export"),
        ("a.xml", '<?xml version="1.0"?>\n<a b="secret"/>\n', "XML is not supported"),
        ("a.yaml", "a: {{ secret }}\n", "line 1: .* quote a value"),
        ("a.json", '{"a": "\\ud800"}', "a: the value is not valid Unicode"),
        ("a.json", '// a\n{"a": secret}', "line 2, column 7"),
        ("a.ini", "[a]\nb = 1\nb = 2\n", "line 3: b appears twice"),
        ("a.ini", "[a]\nsecret words\n", "line 2 is not name = value"),
        ("a.toml", "a = \n", "line 1"),
        ("a.toml", f"a = {'[' * 5000}", "nested too deeply"),
        ("a.json", '{"a":' * 200_000, "nested too deeply"),
        ("a.yaml", "[" * 5000 + "]" * 5000, "nesting depth|nested too deeply"),
        ("a.json", " \n", "the input is empty"),
        ("", "app:\n\tport: 80\n", "line 2: "),
        ("", "some words\n", "unrecognized format"),
    ],
)
def test_invalid_input_is_reported_without_its_values(name: str, text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why) as raised:
        read(text.encode(), name)
    assert "secret" not in str(raised.value)


def test_yaml_alias_expansion_is_limited() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9)]
    with pytest.raises(ValueError, match="YAML aliases repeat"):
        read("\n".join(lines).encode(), "a.yaml")


def test_lists_are_indexed_and_scalars_stay_literal() -> None:
    text = b"on: yes\nhosts: [a, b]\nbase: &b {x: 1_0}\nmore: {<<: *b, y: 12:30, x: 2024-01-01}\n"
    assert values(read(text, "a.yaml")) == {
        "on": b"yes", "hosts/0": b"a", "hosts/1": b"b", "base/x": b"1_0", "more/x": b"2024-01-01",
        "more/y": b"12:30",
    }  # fmt: skip
    assert values(read(b'{"a": [true, 1.50, 1e3]}')) == {
        "a/0": b"true",
        "a/1": b"1.50",
        "a/2": b"1e3",
    }


def test_handwritten_export_may_have_binary_values_and_no_flags() -> None:
    (item,) = read(b'[{"key": "logo", "value": "/wD+"}]', "a.json")
    assert item.value == b"\xff\x00\xfe"


def test_toml_numbers_lose_their_digit_separators() -> None:
    assert [item.value for item in read(b"a = 1_000\nb = 1_000.50", "a.toml")] == [
        b"1000",
        b"1000.50",
    ]
