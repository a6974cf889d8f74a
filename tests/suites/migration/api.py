"""Blocking requests to Consul, kvnode or their proxy."""

import json
from base64 import b64decode
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from tests.support.http.endpoint import MANAGEMENT
from tests.support.waiting import HANG_S


class Api(NamedTuple):
    """An address and a token."""

    url: str
    token: str = MANAGEMENT

    def send(self, method: str, path: str, document: object = None) -> tuple[int, Any]:
        """Return the status, and the decoded body of a success."""
        body = None if document is None else json.dumps(document).encode()
        headers = {"X-Consul-Token": self.token}
        request = Request(f"{self.url}/v1/{path}", body, headers, method=method)
        try:
            with urlopen(request, timeout=HANG_S) as response:
                return response.status, json.loads(response.read() or "null")
        except HTTPError as error:
            with error:
                return error.code, error.read()

    def __call__(self, method: str, path: str, document: object = None) -> Any:
        status, body = self.send(method, path, document)
        assert status == 200, (path, status, body)
        return body

    def values(self) -> dict[str, bytes]:
        return {item["Key"]: b64decode(item["Value"] or "") for item in self("GET", "kv/?recurse")}

    def create_token(self, policy: str, rules: str) -> dict[str, Any]:
        self("PUT", "acl/policy", {"Name": policy, "Rules": rules})
        return self("PUT", "acl/token", {"Policies": [{"Name": policy}]})
