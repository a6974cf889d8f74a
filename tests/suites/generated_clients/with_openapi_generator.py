"""Runs the scenario with the client of OpenAPI Generator. The arguments are a node's URL and a token."""

import re
import sys
from typing import Any

import kvnode_api
from scenario import Result, run


class Client:
    models = kvnode_api.models

    def __init__(self, url: str, token: str | None = None) -> None:
        self._client = kvnode_api.ApiClient(kvnode_api.Configuration(url, access_token=token))

    def __call__(self, tag: str, operation: str, *path: str, **options: Any) -> Result:
        api = getattr(kvnode_api, f"{tag.title()}Api")(self._client)
        body = options.get("body", b"")
        if not isinstance(body, bytes):  # a JSON body is named after its model
            model = type(body[0] if isinstance(body, list) else body).__name__
            options[re.sub(r"\B[A-Z]", r"_\g<0>", model).lower()] = options.pop("body")
        try:
            response = getattr(api, f"{operation}_with_http_info")(*path, **options)
        except kvnode_api.ApiException as error:
            if not error.status:  # the client could not build the request or parse the response
                raise
            return Result(error.status, None, error.headers)
        return Result(response.status_code, response.data, response.headers)


run(Client(*sys.argv[1:]), Client(sys.argv[1]))
