"""The settings source for pydantic-settings."""

from __future__ import annotations

import functools
import json
import logging
import runpy
from typing import Any
from unittest import mock

import pytest
from hypothesis import HealthCheck, example, given
from hypothesis import settings as profile
from hypothesis import strategies as st

from kvnode.client import SyncKvnodeClient
from kvnode.formats import read
from tests.support import released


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


@functools.cache
def released_source(version: str) -> Any:
    path = released.tree(version) / "kvnode/client/pydantic_settings.py"
    return runpy.run_path(str(path))["KvnodeSettingsSource"]


KINDS = [
    str,
    int,
    bool,
    str | None,
    int | None,
    Any,
    list[int],
    dict,
    dict[str, Any],
    dict[str, list[str]],
]
KEYS = [
    "cache",
    "cache/url",
    "Cache/URL",
    "cache/0",
    "cache/0/url",
    "cache/url/0",
    "cache__url",
    "app_cache",
]
CONFIGS = [{}, {"case_sensitive": True}, {"env_prefix": "app_"}, {"env_nested_max_split": 1}]


@pytest.mark.slow
@profile(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
@given(
    st.sampled_from(KINDS),
    st.sampled_from([None, "cache/url", "CACHE/URL", "cache__url"]),
    st.sampled_from(CONFIGS),
    st.dictionaries(
        st.sampled_from(KEYS),
        st.sampled_from(["", "x", "1", "true", "[1]", "{}"]),
        min_size=1,
        max_size=2,
    ),
)
@example(str, "cache/url", {}, {"cache/url": "x"})
@example(dict[str, Any], None, {}, {"cache/0/url": "[1]"})
def test_field_has_the_value_of_the_latest_release_that_filled_it(
    kind: Any, alias: str | None, config: dict[str, Any], keys: dict[str, str]
) -> None:
    base = pytest.importorskip("pydantic_settings").BaseSettings
    from pydantic import Field

    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    members = {"__annotations__": {"cache": kind}, "model_config": config, "__module__": __name__}
    model = type("Model", (base,), members | {"cache": Field(validation_alias=alias)})

    def values(source: Any) -> list[Any]:
        try:
            return [model(**source(model, keys)()).cache]
        except ValueError:
            return []

    old, new = values(released_source("0.3.0")), values(released_source("0.4.0"))
    with mock.patch.object(logging.getLogger("kvnode.client"), "warning") as warning:
        current = values(KvnodeSettingsSource)
    if old or new:
        assert current == (new or old)
    if old:
        assert ("0.3.0" in str(warning.mock_calls)) == (current != old)
