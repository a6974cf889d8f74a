"""Runs the scenario with the client of openapi-python-client. The arguments are a node's URL and a token."""

import io
import pkgutil
import sys
from importlib import import_module
from typing import Any

import kvnode_httpx.models
from kvnode_httpx.types import File
from scenario import Result, run


class Client:
    models = kvnode_httpx.models

    def __init__(self, client: kvnode_httpx.Client | kvnode_httpx.AuthenticatedClient) -> None:
        self._client = client

    def __call__(self, tag: str, operation: str, *path: str, **options: Any) -> Result:
        if isinstance(options.get("body"), bytes):
            options["body"] = File(io.BytesIO(options["body"]))
        module = import_module(f"kvnode_httpx.api.{tag}.{operation}")
        response = module.sync_detailed(*path, client=self._client, **options)
        body = response.parsed
        if isinstance(body, File):
            body = body.payload.read()
        return Result(response.status_code, body, response.headers)


for each in pkgutil.walk_packages(kvnode_httpx.__path__, "kvnode_httpx."):
    import_module(each.name)
run(
    Client(kvnode_httpx.AuthenticatedClient(*sys.argv[1:])),
    Client(kvnode_httpx.Client(sys.argv[1])),
)
