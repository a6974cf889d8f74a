"""Settings from an imported file equal the settings from the file itself."""

import json
from dataclasses import make_dataclass
from datetime import timedelta
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal

import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvnode.client import LiveConfig, SyncKvnodeClient
from kvnode.common.formats import read

pytestmark = pytest.mark.slow  # pydantic is slow to import
EXAMPLES = settings(max_examples=40, deadline=None, suppress_health_check=list(HealthCheck))


def imported(model: Any, content: str, name: str, **options: Any) -> Any:
    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    items, config = sorted(read(content.encode(), name)), LiveConfig(None, "")
    config._state = {i.key: i.value.decode() for i in items}, {i.key: i.flags for i in items}
    return model(**KvnodeSettingsSource(model, config, **options)())


def model_of(fields: dict[str, Any], *, is_top: bool = True, **config: Any) -> Any:
    """Return a class whose fields all default to a marker, so that an ignored key is noticed."""
    base = pytest.importorskip("pydantic_settings").BaseSettings
    from pydantic import BaseModel, Field

    defaults = {name: Field("unset", validate_default=False) for name in fields}
    members = {
        "__annotations__": fields,
        "__module__": __name__,
        "model_config": config,
        **defaults,
    }
    return type("Model", (base if is_top else BaseModel,), members)


def camel(name: str) -> str:
    return name[0] + name.title().replace("_", "")[1:]


TEXTS = st.sampled_from(["", "null", "[]", "{}", "007", "1.10", "true", "Ü b", '"q"', "[1]"])
NAMES = st.sampled_from(["/health", "a", "A", "X-Id", "b/c", "0", "1", ".", "50%", "a__b"])
UNTYPED = st.recursive(
    st.sampled_from([None, True, 80, 0.5, "", "x", "[]"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner, max_size=2),
    max_leaves=4,
)
SCALARS = [
    (str, TEXTS), (int, st.integers()), (bool, st.booleans()), (float, st.floats(-1e30, 1e30)),
    (Literal[1, "a"], st.sampled_from([1, "a"])), (timedelta, st.integers(0, 99)),
    (int | float, st.sampled_from([1, 1.0])), (Any, UNTYPED),
]  # fmt: skip


def containers(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Build pairs of a type and a strategy for its values from other such pairs."""
    return st.one_of(
        inner.map(lambda a: (a[0] | None, st.none() | a[1])),
        inner.map(lambda a: (list[a[0]], st.lists(a[1], max_size=3))),
        inner.map(lambda a: (dict[str, a[0]], st.dictionaries(NAMES, a[1], max_size=3))),
        st.builds(lambda a, b: (tuple[a[0], b[0]], st.tuples(a[1], b[1]).map(list)), inner, inner),
        models(inner, is_top=False),
    )


@st.composite
def models(draw: st.DrawFn, inner: st.SearchStrategy[Any], *, is_top: bool) -> Any:
    fields = {name: draw(inner) for name in ("use_tls", "up_streams")}
    alias = draw(st.sampled_from([camel, None]))
    model = model_of(
        {name: a[0] for name, a in fields.items()}, is_top=is_top, alias_generator=alias
    )
    return model, st.fixed_dictionaries({(alias or str)(name): a[1] for name, a in fields.items()})


@EXAMPLES
@given(
    models(st.recursive(st.sampled_from(SCALARS), containers, max_leaves=4), is_top=True), st.data()
)
def test_imported_document_equals_the_document(schema: Any, data: st.DataObject) -> None:
    model, documents = schema
    document = data.draw(documents)
    for name, dump in (("a.json", json.dumps), ("a.yaml", yaml.safe_dump)):
        assert imported(model, dump(document), name, typed=True) == model(**document)


@pytest.mark.parametrize("prefix", ["", "APP_"])
@pytest.mark.parametrize("extra", ["forbid", "allow"])
def test_imported_env_file_equals_the_file(tmp_path: Path, prefix: str, extra: str) -> None:
    model = model_of(
        {"debug": bool, "db": model_of({"port": int}, is_top=False), "ups": list[str], "note": str | None},
        env_prefix=prefix, env_nested_delimiter="__", env_parse_none_str="null", extra=extra,
    )  # fmt: skip
    lines = ["DEBUG=false", "DB__PORT=5", """UPS='["a"]'""", "NOTE=null"]
    (file := tmp_path / ".env").write_text("".join(f"{prefix}{line}\n" for line in lines))
    assert imported(model, file.read_text(), ".env") == model(_env_file=file)


def test_flags_of_keys_reach_the_source(address: str) -> None:
    up = model_of({"use_tls": bool}, is_top=False, alias_generator=camel)
    model = model_of({"ups": list[up], "note": str | None, "paths": dict[str, int]})
    from kvnode.client.pydantic_settings import KvnodeSettingsSource

    content = b"{ups: [{useTls: true}], note: null, paths: {/health: 1, a/B: 2}}"
    with SyncKvnodeClient(address) as kv:
        for item in read(content, "a.yaml"):
            kv.put(f"app/{item.key}", item.value, flags=item.flags)
        assert model(**KvnodeSettingsSource(model, "app", client=kv)()) == model(
            **yaml.safe_load(content)
        )


def test_aliases_and_special_types_are_read_at_every_depth() -> None:
    pydantic = pytest.importorskip("pydantic")
    fields = {
        "choice": Annotated[int, pydantic.Field(validation_alias=pydantic.AliasChoices("a", "b"))],
        "first": Annotated[int, pydantic.Field(validation_alias=pydantic.AliasPath("all", 0))],
        "text": pydantic.Json[list[int]],
        "strict": pydantic.StrictInt,
        "point": make_dataclass("Point", [("Axes", set[int])]),
    }
    document = {"b": 1, "all": [2], "text": "[3]", "strict": 4, "point": {"Axes": [5]}}
    model = model_of(fields | {"inner": model_of(fields, is_top=False)})
    document = document | {"inner": document}
    assert imported(model, json.dumps(document), "a.json") == model(**document)


def test_ambiguous_value_stays_a_string_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    assert imported(model_of({"db": dict[str, Any]}), "db: {port: 80}", "a.yaml").db == {
        "port": "80"
    }
    assert "db/port is read as a string" in caplog.text


def test_dictionary_keys_keep_their_case_by_default() -> None:
    model, text = model_of({"flags": dict[str, bool]}), "Flags: {newCheckout: true}"
    assert imported(model, text, "a.yaml").flags == {"newCheckout": True}
    assert imported(model, text, "a.yaml", keep_case=False).flags == {"newcheckout": True}


def converted(kind: Any, text: str, **config: Any) -> Any:
    """Read a key in a folder. pydantic-settings would parse a top-level key itself, like a variable."""
    model = model_of({"a": dict[str, kind]}, **config)
    return imported(model, json.dumps({"a": {"b": text}}), "json").a["b"]


class Color(Enum):
    RED = 1


@pytest.mark.parametrize(
    ("kind", "text", "config", "expected"),
    [
        (list[int], "[1, 2]", {}, [1, 2]),
        (list[int] | str, "[1]", {}, [1]),
        (list[int] | str, "1", {}, "1"),
        (list[int] | str, "[1", {}, "[1"),
        (list[int] | str | None, "null", {}, None),
        (int | None, "", {}, None),
        (str | None, "nil", {"env_parse_none_str": "nil"}, None),
        (bytes, "12", {}, b"12"),
        (int | float, "1.5", {}, 1.5),
        (timedelta, "90", {}, timedelta(seconds=90)),
        (timedelta, "PT1M", {}, timedelta(minutes=1)),
        (Color, "1", {}, Color.RED),
        (Color, "RED", {"env_parse_enums": True}, Color.RED),
        (Color, "1", {"env_parse_enums": True}, Color.RED),
        (int, "7", {"strict": True, "env_parse_enums": True}, 7),
        (int | Path, "a", {"strict": True}, Path("a")),
    ],
)
def test_string_is_converted_to_the_type_of_its_field(
    kind: Any, text: str, config: dict[str, Any], expected: Any
) -> None:
    value = converted(kind, text, **config)
    assert (value, type(value)) == (expected, type(expected))


@pytest.mark.parametrize(("kind", "text"), [(int, ""), (int, "x"), (list[int], "[1")])
def test_invalid_string_fails_validation(kind: Any, text: str) -> None:
    with pytest.raises(ValueError, match=r"1 validation error for Model\na\.b\n"):
        converted(kind, text, strict=True)


@pytest.mark.parametrize("kind", [Any, int | str])
@pytest.mark.parametrize(("typed", "expected"), [(None, "80"), (False, "80"), (True, 80)])
def test_ambiguous_number_stays_a_string_unless_typed(
    kind: Any, typed: bool | None, expected: Any, caplog: pytest.LogCaptureFixture
) -> None:
    assert imported(model_of({"a": kind}), '{"a": 80}', "json", typed=typed).a == expected
    assert ("pass typed=" in caplog.text) == (typed is None)
