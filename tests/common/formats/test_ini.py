"""``.ini`` files give the values that their authors meant, and exports suit configparser."""

import configparser

import pytest

from kvnode.common.formats import FileFormat, Item, read, write
from kvnode.common.formats.conversion import export_warnings
from kvnode.common.formats.options import IniDialect, ReadOptions


def load(text: str, dialect: IniDialect | None = None) -> dict[str, str]:
    items = read(text.encode(), "a.ini", options=ReadOptions(ini_dialect=dialect))
    return {item.key: item.value.decode() for item in items}


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("#00aa77", "#00aa77"), ("#00aa77 ; green", "#00aa77"), ("#fff #eee", "#fff #eee"),
        ("a=1 ;b=2", "a=1 ;b=2"), ("issue #5", "issue #5"), ("#general", "#general"), (";", ";"),
        ("30 ;30 seconds", "30"), ("1 ;0=off", "1"), ("5432 ;default", "5432"), ("300 #300 s", "300"),
        ("#00aa77 ;green", "#00aa77"), ("1px #ccc solid", "1px #ccc solid"), (";none", ""), ("1 ;", "1"),
        ("1 ; default=3", "1"), ("; none", ""), ("'a ; b' ; c", "a ; b"),
        ("\n  a>=1\n  b==2", "\na>=1\nb==2"), ("a\n  http://b", "a\nhttp://b"),
    ],
)  # fmt: skip
def test_value_is_separated_from_its_comment(written: str, value: str) -> None:
    assert load(f"[s]\nk = {written}\n") == {"s/k": value}


def test_indented_option_is_a_key() -> None:
    text = "[db]\nhost = a\n  port = 1\n  [/web]\n\tx = 2\n\ty = 3\n"
    assert load(text) == {"db/host": "a", "db/port": "1", "%2Fweb/x": "2", "%2Fweb/y": "3"}


@pytest.mark.parametrize(
    ("text", "python", "php"),
    [
        ("a = 1 ;old", {"a": "1 ;old"}, {"a": "1"}),
        ("a = x=1 ; y=2", {"a": "x=1 ; y=2"}, {"a": "x=1"}),
        ("a = X=1\n  Y=2", {"a": "X=1\nY=2"}, {"a": "X=1", "Y": "2"}),
        ("a =\n  b = 1", {"a": "\nb = 1"}, {"a": "", "b": "1"}),
    ],
)
def test_ambiguous_line_warns_without_a_dialect(text: str, python: dict, php: dict) -> None:
    warnings: list[str] = []
    read(text.encode(), "a.ini", options=ReadOptions(warn=warnings.append))
    assert ["--ini-dialect" in each for each in warnings] == [True]
    assert load(text) == (python if "\n" in text else php)
    assert (load(text, IniDialect.python), load(text, IniDialect.php)) == (python, php)


@pytest.mark.parametrize("value", ["#00aa77", "a ; b", '"quoted"', "a\nb = 1", "a ;b", ""])
def test_export_is_read_by_configparser(value: str) -> None:
    text = write([Item("s/k", value.encode())], FileFormat.ini).decode()
    parser = configparser.RawConfigParser()
    parser.read_string(text)
    assert dict(parser["s"]) == {"k": value}
    assert load(text) == {"s/k": value}


def test_bare_name_comes_back_without_an_equals_sign() -> None:
    items = read(b"[mysqld]\nskip-networking # see: manual\n  quick\nsocket =\n", "my.cnf")
    assert [item.value for item in items] == [b"", b"", b""]
    assert write(items, FileFormat.ini) == b"[mysqld]\nskip-networking\nquick\nsocket = \n"


def test_only_a_slash_in_an_option_name_needs_flags() -> None:
    text = b"[a/b]\n0 = x\n\n[types]\ntext/html = y\n"
    items = read(text, "a.ini")
    assert [bool(item.flags) for item in items] == [False, True]
    assert write(items, FileFormat.ini) == text


def test_surrounding_whitespace_is_quoted_with_a_warning() -> None:
    items = [Item("prompt", b"> "), Item("c", b"a ; b"), Item("d", b"x")]
    assert write(items, FileFormat.ini) == b'prompt = "> "\nc = "a ; b"\nd = x\n'
    assert "around prompt;" in next(export_warnings(items, FileFormat.ini))


def test_colon_in_a_file_with_sections_does_not_make_it_yaml() -> None:
    items = read(b"# setuptools\n[metadata]\nname: a\nversion = attr: a.V\n", "setup.cfg")
    assert [item.value for item in items] == [b"a", b"attr: a.V"]
