"""Decoding and trimming of text from editors, shells and Windows."""

import pytest

from kvnode.common.text.decoding import decode_text, trim

TEXT = 'a = "ü"\r\n'


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
def test_detectable_encodings_are_decoded(encoding):
    assert decode_text(TEXT.encode(encoding)) == TEXT


def test_big_endian_byte_order_marks():
    assert decode_text(b"\xfe\xff" + TEXT.encode("utf-16-be")) == TEXT
    assert decode_text(b"\0\0\xfe\xff" + TEXT.encode("utf-32-be")) == TEXT
    assert decode_text(b"") == ""


def test_legacy_code_page_is_rejected_with_the_line_number():
    with pytest.raises(ValueError, match="line 2 is neither UTF-8 nor UTF-16") as caught:
        decode_text("a\nü".encode("latin-1"))
    assert caught.value.__context__ is None, "a decoder's error holds the content"


@pytest.mark.parametrize(
    "content", [b"\xef\xbb\xbfa\n\xfc", "\u010a\n\ud800a".encode("utf-16", "surrogatepass")]
)
def test_line_number_counts_characters_and_not_bytes(content):
    with pytest.raises(ValueError, match=r"line 2 .*save the file as UTF-8"):
        decode_text(content)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        (" n1\r\n", "n1"), ("\ufeffn1", "n1"), ('"n1"', "n1"), ("'n1' ", "n1"), ('" n1"\r', "n1"),
        ('""', ""), ('"', '"'), ('"a" "b"', '"a" "b"'), ("\"a'", "\"a'"), ("it's", "it's"),
    ],
)  # fmt: skip
def test_whitespace_and_quotes_are_trimmed(typed, meant):
    assert trim(typed) == meant
