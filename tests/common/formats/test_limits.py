"""A small file cannot expand to an amount of memory or work that is out of proportion."""

from pathlib import Path

import pytest

from kvnode.common.formats import read
from kvnode.common.formats.folders import read_folder
from kvnode.common.text.toml import parse_toml
from kvnode.server.config import SettingError, load

pytestmark = pytest.mark.slow

LONG = "x" * 60_000
COUNT = 2_000
MANIFEST = "apiVersion: v1\n"


def repeated(line: str) -> str:
    return "".join(line.replace("#", str(number)) for number in range(COUNT))


def nested_aliases(leaf: str, level: str) -> str:
    levels = [f"a{n}: &a{n} {level % ','.join([f'*a{n - 1}'] * 9)}\n" for n in range(1, 12)]
    return f"a0: &a0 {leaf}\n" + "".join(levels)


EXPANDING = {
    "aliases.yaml": (f"a: &a {LONG}\n" + repeated("k#: *a\n"), "text that YAML aliases"),
    "merges.yaml": (nested_aliases("{k: v}", "{<<: [%s]}"), "values that YAML aliases"),
    "configmap.yaml": (
        f"{MANIFEST}kind: ConfigMap\ndata:\n a: &a {LONG}\n" + repeated(" k#: *a\n"),
        "text that YAML aliases",
    ),
    "kind.yaml": (
        MANIFEST + nested_aliases("x", "[%s]") + "kind: *a11",
        "values that YAML aliases",
    ),
    "names.yaml": (
        f"{MANIFEST}kind: ConfigMapList\nitems:\n- metadata: {{name: a}}\n"
        f"- metadata: {{name: {LONG}}}\n  data:\n" + repeated("   k#: v\n"),
        "total length of imported keys",
    ),
    "prefix.json": (f'{{"{LONG}": {{' + repeated('"k#": 1,') + '"k": 1}}', "total length"),
    "prefix.toml": (f"[{LONG}]\n" + repeated("k# = 1\n"), "total length"),
    "prefix.ini": (f"[{LONG}]\n" + repeated("k# = 1\n"), "total length"),
    "depth.json": (f'{{"{LONG}": {{"{LONG}": 1}}}}', "length of an imported key"),
    "dots.toml": ("a." * 50_000 + "a = 1", "dotted TOML key"),
    "table.toml": ("[" + '"a,".' * 200 + "a]", "dotted TOML key"),
    "inline.toml": ('s = """\n"x""""\nt = {' + "a." * 200 + "a = 1}", "dotted TOML key"),
    "spaces.ini": ("a" + " " * 1_000_000 + "b", "line 1 "),
    "invalid.ini": ("a = 1\n" + "abc\n" * 100_000, "line 2 "),
}


@pytest.mark.parametrize("name", EXPANDING)
def test_expanding_import_is_rejected(name: str) -> None:
    text, reason = EXPANDING[name]
    with pytest.raises(ValueError, match=reason):
        read(text.encode(), name)


def test_many_links_to_one_file_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(bytes(1024 * 1024))
    for number in range(65):
        (tmp_path / f"link{number}").symlink_to("large")
    with pytest.raises(ValueError, match="links in a folder repeat"):
        read_folder(tmp_path)


def test_ordinary_aliases_and_dots_are_accepted() -> None:
    assert len(read(("a: &a {x: 1, y: 2}\n" + repeated("k#: *a\n")).encode(), "a.yaml")) == 4002
    dots = "a." * 500
    text = f"a = '{dots}' # {dots}\nb = \"\\\"{dots}\"\nc = '''\n'{dots}'''\nd = [{'1.5, ' * 500}]"
    assert len(read(text.encode(), "a.toml")) == 503


@pytest.mark.parametrize("name", ["prefix.json", "prefix.toml", "dots.toml"])
def test_expanding_configuration_is_rejected(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(EXPANDING[name][0])
    with pytest.raises(SettingError, match="the limit is"):
        load(["--dev", f"--config-file={tmp_path / name}"], {})


def test_strings_and_comments_do_not_count_as_toml_values() -> None:
    many = "a,\n" * 600_000
    text = f'list = """{many}"""\n' + "# a, b\n" * 600_000
    assert read(text.encode(), "a.toml")[0].value == many.encode()


def test_nested_toml_arrays_count_as_values() -> None:
    text = "a = [" + ("[" * 100 + "]" * 100 + ",") * 6000 + "]"
    with pytest.raises(ValueError, match="names and values"):
        read(text.encode(), "a.toml")


@pytest.mark.gate
def test_toml_float_counts_as_one_value() -> None:
    assert len(parse_toml("a = [" + "1.5," * 260_000 + "]")["a"]) == 260_000
