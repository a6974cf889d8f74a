"""The variables of prepared query templates."""

import json

import pytest

from tests.support.http.wire import Response
from tests.support.server import HttpNode


async def create(node: HttpNode, tags: list[str], **template: object) -> Response:
    definition = {
        "Name": "geo-",
        "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.*)-(.*)$", **template},
        "Service": {"Service": "${match(1)}", "Tags": tags},
    }
    return await node.request("POST", "/v1/query", json.dumps(definition))


@pytest.mark.parametrize(("removes", "tags"), [(False, ["eu", "", "${x}"]), (True, ["eu", "${x}"])])
async def test_groups_of_the_name_are_inserted(
    node: HttpNode, removes: bool, tags: list[str]
) -> None:
    await create(node, ["${match(2)}", "${match(9)}", "$${x}"], RemoveEmptyTags=removes)
    service = (await node.request("GET", "/v1/query/geo-db-eu/explain")).json["Query"]["Service"]
    assert (service["Service"], service["Tags"]) == ("db", tags)


async def test_invalid_template_is_not_stored(node: HttpNode) -> None:
    assert "Bad Regexp" in (await create(node, [], Regexp="(")).text
    assert "Bad format" in (await create(node, ["${unknown}"])).text
    assert (await node.request("GET", "/v1/query")).json == []
