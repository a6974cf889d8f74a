"""Every kind of check in the table is accepted, returned and documented."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvnode.server.core.catalog.check_kinds import KIND_FIELDS, KINDS, CheckKind
from kvnode.server.core.catalog.definitions import catalog_registration
from kvnode.server.core.catalog.serializers import check_json

ROOT = Path(__file__).parents[4]


def registered(definition: dict[str, Any]) -> dict[str, Any]:
    body = {"Node": "n", "Address": "a", "Check": {"Name": "c", "Definition": definition}}
    return check_json(catalog_registration(json.dumps(body).encode(), "dc1").checks[0])


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.type)
def test_registered_fields_are_returned(kind: CheckKind) -> None:
    definition = dict.fromkeys(kind.targets, "db:1") | dict.fromkeys(kind.flags, True)
    check = registered(definition | {"Interval": "1s"})
    assert (check["Type"], check["Definition"]) == (kind.type, definition | {"Interval": "1s"})


def test_grpc_decides_the_type_although_h2ping_is_returned_first() -> None:
    check = registered({"GRPC": "db:1", "H2PING": "db:1", "Interval": "1s"})
    assert (check["Type"], list(check["Definition"])) == ("grpc", ["Interval", "H2PING", "GRPC"])


def test_only_the_tcp_flag_is_stored_without_its_target() -> None:
    flags = {name: True for kind in KINDS for name in kind.flags}
    assert registered(flags)["Definition"] == {"TCPUseTLS": True}


def test_every_field_is_documented() -> None:
    objects: list[dict[str, Any]] = []
    json.loads(
        (ROOT / "kvnode/server/api/http/openapi.json").read_text(), object_hook=objects.append
    )
    schemas = [each for each in objects if "UDP" in each]
    assert schemas
    assert [name for schema in schemas for name in KIND_FIELDS if name not in schema] == []
    manual = (ROOT / "docs/reference/api/catalog.md").read_text()
    assert [name for name in KIND_FIELDS if f"`{name}`" not in manual] == []
