"""The selectors of binding rules: filter expressions that are evaluated on an identity."""

import re
from functools import lru_cache
from typing import Final

from kvnode.server.api.auth.token_review import ACCOUNT_FIELDS
from kvnode.server.core.catalog.filter_fields import TEXT, TEXTS, map_of, object_of
from kvnode.server.core.catalog.filters import Filter, parse_filter

_CLAIMS: Final = object_of(value=map_of(TEXT), list=map_of(TEXTS))
_FIELDS: Final = {
    "jwt": _CLAIMS,
    "oidc": _CLAIMS,
    "kubernetes": object_of(serviceaccount=object_of(" ".join(ACCOUNT_FIELDS))),
}
_STRING: Final = r'"(?:[^"\\]|\\.)*"|`[^`]*`'
_STRING_OR_NOT_EQUAL_EMPTY: Final = re.compile(rf'(!=\s*(?:""|``))|{_STRING}')


@lru_cache(maxsize=64)
def parse_selector(selector: str, method_type: str, *, is_stored: bool = False) -> Filter:
    """Compile a selector. An empty one selects every identity.

    In Consul, ``value.x != ""`` is true if the claim is missing. Rules use that comparison to require a
    claim, so here the selector must also hold when it is read as ``value.x is not empty``.

    Raises:
        BadRequest: The selector is invalid.
    """
    if not selector:
        return lambda _: True
    as_written = parse_filter(selector, _FIELDS[method_type], is_stored=is_stored)
    strict = _STRING_OR_NOT_EQUAL_EMPTY.sub(
        lambda match: " is not empty " if match[1] else match[0], selector
    )
    if strict == selector:
        return as_written
    with_claims_required = parse_filter(strict, _FIELDS[method_type], is_stored=is_stored)
    return lambda fields: as_written(fields) and with_claims_required(fields)
