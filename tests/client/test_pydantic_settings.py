"""The settings source for pydantic-settings."""

import json
from typing import Any

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.common.formats import read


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


def filled(fields: dict[str, Any], keys: dict[str, str], **config: Any) -> dict[str, Any]:
    """Return the fields that some keys set. Each field is a type and an alias, and defaults to None."""
    base = pytest.importorskip("pydantic_settings").BaseSettings
    from pydantic import Field

    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    members = {name: Field(None, validation_alias=alias) for name, (_, alias) in fields.items()}
    kinds = {name: kind for name, (kind, _) in fields.items()}
    config["validate_default"] = False
    members |= {"__annotations__": kinds, "model_config": config, "__module__": __name__}
    model = type("Model", (base,), members)
    return model(**KvnodeSettingsSource(model, keys)()).model_dump(exclude_unset=True)


@pytest.mark.slow
@pytest.mark.parametrize("config", [{}, {"env_prefix": "app_"}, {"env_nested_delimiter": "/"}])
@pytest.mark.parametrize(
    ("kind", "keys", "value"),
    [
        (str, {"cache/url": "x"}, "x"),
        (str, {"Cache/URL": "x"}, "x"),
        (str, {"cache/url": "x", "cache/url/timeout": "5"}, "x"),
        (int | None, {"cache/url": ""}, None),
        (list[int], {"cache/url": "[1]"}, [1]),
        (list[int], {"cache/url/0": "1", "cache/url/1": "2"}, [1, 2]),
        (dict[str, int], {"cache/url/a": "1", "cache/other": "2"}, {"a": 1}),
    ],
)
def test_alias_with_a_slash_is_filled(kind, keys, value, config, caplog) -> None:
    assert filled({"url": (kind, "cache/url")}, keys, **config) == {"url": value}
    assert not caplog.records


@pytest.mark.slow
@pytest.mark.parametrize("key", ["cache", "cache/urls", "cache/url/a", "a/cache/url", "Cache/URL"])
def test_alias_with_a_slash_ignores_other_keys(key: str) -> None:
    assert filled({"url": (str, "cache/url")}, {key: "x"}, case_sensitive=True) == {}


@pytest.mark.slow
def test_key_fills_both_its_alias_and_the_field_of_its_folder() -> None:
    fields = {"url": (str, "cache/url"), "cache": (dict[str, str], None)}
    assert filled(fields, {"cache/url": "x"}) == {"url": "x", "cache": {"url": "x"}}


@pytest.mark.slow
def test_json_under_an_alias_matches_names_in_any_case() -> None:
    pydantic = pytest.importorskip("pydantic")
    server = pydantic.create_model("Server", host=(str, pydantic.Field("", alias="HOST")))
    found = filled({"db": (server, "db/main")}, {"db/main": '{"host": "x"}'})
    assert found == {"db": {"host": "x"}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "keys", "value"),
    [
        (int, {"a": "1", "a/old": "2"}, 1),
        (list[int], {"a": "[1]", "a/old": "2"}, [1]),
        (list[int], {"a/0": "1", "a/0/old": "2"}, [1]),
        (list[int], {"a": "[1]", "a/0": "2"}, [2]),
        (dict[str, int], {"a": '{"b": 1}', "a/c": "2"}, {"b": 1, "c": 2}),
    ],
)
def test_folder_beside_a_key_is_ignored_only_if_the_type_cannot_hold_it(kind, keys, value) -> None:
    assert filled({"a": (kind, None)}, keys) == {"a": value}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("alias", "keys"), [("cache/size", {"cache/size": "x"}), (None, {"size/a": "1"})]
)
def test_invalid_value_is_an_error_and_not_the_default(alias, keys) -> None:
    with pytest.raises(ValueError, match="valid integer"):
        filled({"size": (int, alias)}, keys)


@pytest.mark.slow
def test_folder_that_is_not_a_list_is_an_error_beside_null() -> None:
    with pytest.raises(ValueError, match="valid list"):
        filled({"a": (list[int], None)}, {"a": "null", "a/b": "1"})
