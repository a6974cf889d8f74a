"""``.env`` files: references on import, and exports as python-dotenv and a shell read them."""

import io
import subprocess

import pytest
from dotenv import dotenv_values

from kvnode.common.formats import FileFormat, Item, read, write
from kvnode.common.formats.conversion import export_warnings
from kvnode.common.formats.options import ReadOptions, Variables

PORTABLE = ["it's", "$x `id`", 'say "a"', "a\nb", " a # b ", "C:\\new", "ü", ""]
DIFFERENT = ["it's $x", "\\\\host\\share", "end\\", 'it\'s "a"']


def load(text: str, variables: Variables | None) -> bytes:
    options = ReadOptions(variables=variables, environment={"HOME": "/h", "A": "outer"})
    return read(f"A=1\nE=\nD={text}\n".encode(), ".env", options=options)[-1].value


@pytest.mark.parametrize(
    ("text", "expanded"),
    [("$HOME/${A}", b"/h/1"), ("${A}", b"1"), ("${E:-d}${E-d}", b"d"), ("${NONE-d}", b"d")],
)
def test_reference_needs_a_choice(text: str, expanded: bytes) -> None:
    for written in (text, f'"{text}"'):
        with pytest.raises(ValueError, match=r"line 3: D .*--variables"):
            load(written, None)
        assert load(written, Variables.keep) == text.encode()
        assert load(written, Variables.expand) == expanded
    assert load(f"'{text}'", Variables.expand) == text.encode()


def test_escaped_dollar_is_not_a_reference() -> None:
    assert load('"it\'s \\$x, 5$"', None) == b"it's $x, 5$"


@pytest.mark.parametrize(
    ("text", "why"),
    [("$NONE", "not set"), ("$(id)", "other than"), ("x" + "\nD=$D$D$D$D" * 14, "the limit is")],
)
def test_unresolvable_reference_is_rejected(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        load(text, Variables.expand)


def export(values: list[str], form: FileFormat) -> str:
    return write([Item(f"V{at}", value.encode()) for at, value in enumerate(values)], form).decode()


@pytest.mark.parametrize("form", [FileFormat.env, FileFormat.dotenv])
def test_export_is_read_by_python_dotenv(form: FileFormat) -> None:
    values = PORTABLE if form is FileFormat.env else PORTABLE + DIFFERENT
    assert [*dotenv_values(stream=io.StringIO(export(values, form))).values()] == values


@pytest.mark.parametrize("form", [FileFormat.env, FileFormat.shell])
@pytest.mark.integration
def test_export_is_read_by_a_shell(form: FileFormat) -> None:
    values = PORTABLE + DIFFERENT
    script = (
        export(values, form) + "printf '%s\\0'" + "".join(f' "$V{n}"' for n in range(len(values)))
    )
    printed = subprocess.run(["sh"], input=script.encode(), capture_output=True, check=True).stdout
    assert printed.decode().split("\0")[:-1] == values


@pytest.mark.parametrize("value", DIFFERENT)
def test_value_without_portable_quoting_is_named_in_a_warning(value: str) -> None:
    items = [Item("V", value.encode()), *(Item("OK", each.encode()) for each in PORTABLE)]
    assert [*export_warnings(items, FileFormat.env)] == [
        "quoted for a shell: V; for dotenv libraries, use --format dotenv"
    ]
