"""Makes the responses of Consul and kvnode comparable."""

import re
from dataclasses import replace
from typing import Any

from tests.support.http.wire import Response, Wire

COMPARED = {
    "allow",
    "content-security-policy",
    "content-type",
    "location",
    "vary",
    "x-consul-index",
    "x-consul-knownleader",
    "x-consul-lastcontact",
    "x-content-type-options",
}
_NEWER_FIELDS = re.compile(rb'"Interval": ?"[^"]*",\s*"Timeout": ?"[^"]*",\s*"ExposedPort": ?0,\s*')


def without_newer_fields(response: Response) -> Response:
    """Remove the fields of checks that are newer than the compared Consul."""
    return replace(response, body=_NEWER_FIELDS.sub(b"", response.body))


class OlderWire(Wire):
    """Applies ``without_newer_fields`` to kvnode's responses."""

    async def __call__(self, *arguments: Any, **options: Any) -> Response:
        return without_newer_fields(await super().__call__(*arguments, **options))


class Side:
    """One of the compared systems, with its indexes renumbered."""

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.names: dict[int, int] = {}
        self.current: dict[str, int] = {}
        """The last seen ModifyIndex of each key, for ``cas``."""

    def rename(self, index: int) -> int:
        return self.names.setdefault(index, len(self.names) + 1)

    def forget_names_above(self, count: int) -> None:
        """Forget the indexes after the first ``count``, because an intentionally different response may
        contain an index that the other system never shows.
        """
        for index in [index for index, name in self.names.items() if name > count]:
            del self.names[index]

    async def request(self, method: str, target: str, body: bytes) -> tuple[Response, object]:
        # "@key" stands for the index that this system has given to the key.
        concrete = re.sub(r"@(\w+)", lambda match: str(self.current.get(match[1], 1)), target)
        response = await self.wire(method, concrete, body)
        headers = {n: v for n, v in response.headers.items() if n in COMPARED}
        if "x-consul-index" in headers:
            headers["x-consul-index"] = str(self.rename(int(headers["x-consul-index"])))
        text = response.body
        if headers.get("content-type") == "application/json":
            text = re.sub(
                rb'"(CreateIndex|ModifyIndex)": ?(\d+)',
                lambda match: b"%b %d" % (match[1], self.rename(int(match[2]))),
                text,
            )
        return response, (response.status, headers, text)


async def synchronised(consul: Wire) -> None:
    """Wait until Consul's agent has synchronized its own node, because that advances the indexes."""
    await consul.until(
        "/v1/catalog/node/kvnode-0", lambda node: node.json and node.json["Node"]["TaggedAddresses"]
    )
    await consul.close()


INDEX = re.compile(rb'("CreateIndex"|"ModifyIndex"): ?(\d+)')
