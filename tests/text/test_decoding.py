"""What editors, shells and Windows put around a text."""

import pytest

from kvnode.text.decoding import decode_text, trim

TEXT = 'a = "ü"\r\n'


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
def test_every_encoding_that_says_what_it_is(encoding):
    assert decode_text(TEXT.encode(encoding)) == TEXT


def test_marks_of_the_other_byte_order():
    assert decode_text(b"\xfe\xff" + TEXT.encode("utf-16-be")) == TEXT
    assert decode_text(b"\0\0\xfe\xff" + TEXT.encode("utf-32-be")) == TEXT
    assert decode_text(b"") == ""


def test_a_code_page_is_refused_by_its_line():
    with pytest.raises(ValueError, match="line 2 is neither UTF-8 nor UTF-16") as caught:
        decode_text("a\nü".encode("latin-1"))
    assert caught.value.__context__ is None, "a decoder's error holds the content"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        (" n1\r\n", "n1"), ("\ufeffn1", "n1"), ('"n1"', "n1"), ("'n1' ", "n1"), ('" n1"\r', "n1"),
        ('""', ""), ('"', '"'), ('"a" "b"', '"a" "b"'), ("\"a'", "\"a'"), ("it's", "it's"),
    ],
)  # fmt: skip
def test_what_surrounds_a_value_is_taken_off(typed, meant):
    assert trim(typed) == meant
