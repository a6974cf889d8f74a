"""The settings source for pydantic-settings."""

from __future__ import annotations

import json

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.formats import read


@pytest.mark.slow  # pydantic is slow to import
def test_fields_are_read_from_keys(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = pytest.importorskip("pydantic_settings")
    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    class Shop(settings.BaseSettings):
        workers: int = 1
        zip_code: str = ""
        hosts: tuple[str, ...] = ()
        db: dict[str, str] = {}  # noqa: RUF012

        @classmethod
        def settings_customise_sources(cls, settings_cls, **_sources):
            return (KvnodeSettingsSource(settings_cls, "shop"),)

    monkeypatch.setenv("KVNODE_HTTP_ADDR", address)
    with SyncKvnodeClient() as kv:
        values = {
            "WORKERS": "4",
            "zip_code": "01234",
            "hosts": '["a"]',
            "db/host": "x",
            "other": "",
        }
        for name, value in values.items():
            kv.put(f"shop/{name}", value)
    expected = {"workers": 4, "zip_code": "01234", "hosts": ("a",), "db": {"host": "x"}}
    assert Shop().model_dump() == expected


@pytest.mark.slow
def test_lists_and_nulls_of_an_imported_file_are_restored() -> None:
    settings = pytest.importorskip("pydantic_settings")
    from pydantic import create_model

    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    user = create_model("User", roles=(list[str], []), age=(int | None, 1))
    shop = create_model(
        "Shop", __base__=settings.BaseSettings, ports=(list[int], []), users=(list[user] | None, None),
        limit=(int | None, 1), note=(str | None, None), by_id=(dict[int, str], {}),
    )  # fmt: skip
    expected = {
        "ports": list(range(11)), "users": [{"roles": ["a"], "age": None}], "limit": None,
        "note": "", "by_id": {0: "x"},
    }  # fmt: skip
    keys = {i.key: i.value.decode() for i in read(json.dumps(expected).encode(), "a.json")}
    assert shop(**KvnodeSettingsSource(shop, dict(sorted(keys.items())))()).model_dump() == expected
