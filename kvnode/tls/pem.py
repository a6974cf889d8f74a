"""Recognizes files that are often mistaken for PEM, to explain why OpenSSL cannot read them."""

from __future__ import annotations

from pathlib import Path

_SIGNATURES = {
    b"\xef\xbb\xbf": "text with a byte-order mark",
    b"\xff\xfe": "UTF-16 text",
    b"\xfe\xff": "UTF-16 text",
    b"\x30\x82": "binary (DER or PKCS #12)",
}
"""First bytes of files that are often mistaken for PEM."""


def detect_non_pem_format(path: str) -> str:
    """Describe the file's format if it is known not to be PEM; otherwise return an empty string.

    Raises:
        OSError: The file cannot be read.
    """
    with Path(path).open("rb") as file:
        head = file.read(3)
    return next(
        (description for mark, description in _SIGNATURES.items() if head.startswith(mark)), ""
    )
