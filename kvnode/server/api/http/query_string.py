"""Parses and encodes query strings as Go does."""

from urllib.parse import urlencode

from kvnode.server.api.http.paths import unquote


def parse_query(raw: bytes) -> dict[str, list[str]]:
    """Split a query string and drop malformed pairs, as Go's ``URL.Query`` does.

    Invalid UTF-8 bytes become surrogate escapes, so encode the values with ``surrogateescape``.
    """
    values: dict[str, list[str]] = {}
    for pair in raw.split(b"&"):
        if not pair or b";" in pair:
            continue
        name, _, value = pair.partition(b"=")
        decoded_name = unquote(name.replace(b"+", b" "))
        decoded_value = unquote(value.replace(b"+", b" "))
        if decoded_name is None or decoded_value is None:
            continue
        key = decoded_name.decode("utf-8", "surrogateescape")
        values.setdefault(key, []).append(decoded_value.decode("utf-8", "surrogateescape"))
    return values


def encode_query(values: dict[str, list[str]]) -> str:
    """Encode a query string with sorted names, as Go's ``Values.Encode`` does."""
    return urlencode(sorted(values.items()), doseq=True, errors="surrogateescape")
