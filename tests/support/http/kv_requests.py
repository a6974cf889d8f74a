"""Parses KV requests without a server."""

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http import HttpSettings, errors
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Operation
from kvnode.server.api.http.paths import resolve
from kvnode.server.api.http.routes.keys import kv


def parse_kv(
    method: str, raw_path: bytes, raw_query: bytes, body: bytes, settings: HttpSettings
) -> Operation | Response:
    """Return the operation of a raw KV request, or its error or redirect."""
    path = resolve(method, raw_path, raw_query)
    if isinstance(path, Response):
        return path
    try:
        return kv.parse_decoded(method, path, raw_query, body, settings)
    except ApiError as error:
        return errors.error_response(error, v1=path.startswith(kv.V1_PREFIX), write=False)
