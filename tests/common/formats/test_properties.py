"""``.properties`` files are read as Java and Spring read them."""

import pytest

from kvnode.common.formats import FileFormat, Item, read, write
from kvnode.common.formats.options import ReadOptions


def load(content: bytes, documents: str = "") -> dict[str, str]:
    items = read(content, "a.properties", options=ReadOptions(documents=documents))
    return {item.key: item.value.decode() for item in items}


def test_every_separator_is_accepted() -> None:
    assert load("a b\nflag\nc=grüß\n/d:1".encode()) == {
        "a": "b",
        "flag": "",
        "c": "grüß",
        "%2Fd": "1",
    }


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"b=1\na=C:\\users\\x", "line 2: .u is not"),
        ("b=1\na=grüß".encode("latin-1"), "line 2 .*save the file as UTF-8"),
    ],
)
def test_invalid_escape_or_encoding_is_rejected(content: bytes, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        load(content)


def test_spring_documents_need_a_choice() -> None:
    content = b"a=1\nb=1\n#---\na=2\n!---\na=3\n"
    with pytest.raises(ValueError, match=r"3 documents.*--document"):
        load(content)
    assert load(content, "2") == {"a": "2"}
    assert load(content, "1,2") == {"a": "2", "b": "1"}
    assert load(b"a=1\n#---\n# Title\n#---\nb=2\n") == {"a": "1", "b": "2"}


def test_export_escapes_only_what_java_requires() -> None:
    items = [Item("a b", " x://ü\\ = #".encode()), Item("%2Fd", b"")]
    assert write(items, FileFormat.properties) == b"a\\ b=\\ x://\\u00fc\\\\ = #\n/d=\n"


def test_later_document_replaces_a_whole_list() -> None:
    text = b"h[0].a=1\nh[1].a=2\nh.size=3\n#---\nh[0].b=4\n"
    items = read(text, "a.properties", options=ReadOptions(documents="all"))
    assert {item.key: item.value for item in items} == {"h.size": b"3", "h[0].b": b"4"}
