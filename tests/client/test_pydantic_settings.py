"""The settings source for pydantic-settings."""

from __future__ import annotations

import pytest

from kvnode.client import SyncKvnodeClient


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
