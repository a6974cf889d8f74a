"""The served OpenAPI document, and the validation of responses against it."""

from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from scripts import route_docs

DOCUMENT: Final = route_docs.document()
OPERATIONS: Final = {
    (method.upper(), path): operation
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
    if method != "parameters"
}


def variant_of(described: dict[str, Any], url: str) -> str:
    """Return the name of the first variant of a response that a URL selects, or an empty string."""
    parts = urlsplit(url)
    query = parse_qsl(parts.query, keep_blank_values=True)
    selectors = {name for name, _ in query} | {f"{name}={value}" for name, value in query}
    selectors.add("/" + unquote(parts.path).rpartition("/")[2])
    if "recurse" in selectors and parts.path.startswith("/v1/"):
        selectors.discard("raw")
    elif "keys" not in selectors:
        selectors -= {"count", "partial"}  # they apply only to lists
    return next((name for name in described.get("x-variants", ()) if name in selectors), "")


def check_json(described: dict[str, Any], url: str, body: object) -> None:
    """Validate a JSON body against the one schema that its URL selects."""
    from jsonschema import Draft202012Validator  # slow to import

    variant = variant_of(described, url)
    content = (described["x-variants"][variant] if variant else described)["content"]
    schema = content["application/json"]["schema"]
    Draft202012Validator({**schema, "components": DOCUMENT["components"]}).validate(body)
