"""A settings source for the package pydantic-settings.

A key directly under the prefix, or with a field's alias as its name, is read by pydantic-settings like a
variable. Folders are converted here, to the mappings and lists of the file that was imported.
"""

import json
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from datetime import timedelta
from enum import Enum
from functools import cached_property
from importlib import import_module
from itertools import product
from types import NoneType
from typing import Any, Literal, get_args, get_origin

from kvnode.client.concurrency.runtime import LOG
from kvnode.client.live_config import LiveConfig
from kvnode.client.sync import SyncKvnodeClient
from kvnode.common.formats.items import Item
from kvnode.common.formats.names import unescape
from kvnode.common.formats.trees import (
    CapitalizedBoolean,
    is_placeholder,
    merge,
    path_of,
    value_of,
    without_filled_placeholders,
)

try:
    from pydantic import PydanticUserError, TypeAdapter
    from pydantic.fields import FieldInfo
    from pydantic_settings import BaseSettings, EnvSettingsSource

    from kvnode.client.pydantic_types import JSON, Expected, is_a
except ModuleNotFoundError as error:
    error.add_note("install it with: pip install pydantic-settings")
    raise

__all__ = ["KvnodeSettingsSource"]

_SOURCES = import_module(EnvSettingsSource.__module__)
"""The module with ``parse_env_vars``, which depends on the version of pydantic-settings."""
_Entries = list[tuple[list[tuple[str, bool]], Item]]
"""Keys, each with the rest of its ``path_of``."""


class KvnodeSettingsSource(EnvSettingsSource):
    """Reads the fields of a settings class from keys.

    Under the prefix ``shop/``, the key ``shop/workers`` sets the field ``workers``, ``shop/db/host`` the
    nested field ``db.host``, and ``shop/hosts/0`` a list item. Lists and dictionaries can also be JSON. Keys
    may use the class's ``env_prefix`` and ``env_nested_delimiter``, and an alias may contain slashes.
    """

    def __init__(
        self,
        settings_cls: type[BaseSettings],
        keys: str | Mapping[str, str],
        *,
        client: SyncKvnodeClient | None = None,
        typed: bool | None = None,
        keep_case: bool = True,
    ) -> None:
        """Read the keys.

        Args:
            settings_cls: The settings class.
            keys: A prefix to read from the cluster, or a ``LiveConfig``, which needs no request. Any other
                mapping lacks the flags that distinguish null from an empty string.
            client: The client for reading a prefix. By default the environment variables configure one.
            typed: Whether ``80`` and ``true`` are a number and a boolean where a string also fits, as in
                ``Any``. Keys do not record that. By default they stay strings, with a warning.
            keep_case: Whether dictionary keys keep their case, as in a file. If False, they are lowercased
                like variables, unless the class is ``case_sensitive``.
        """
        if isinstance(keys, str):
            with (
                SyncKvnodeClient() if client is None else nullcontext(client) as kv,
                kv.live_config(keys) as config,
            ):
                keys = config
        values, flags = keys._read() if isinstance(keys, LiveConfig) else (keys, {})
        self._items = without_filled_placeholders(
            [
                Item(name, value.encode(errors="surrogateescape"), flags.get(name, 0))
                for name, value in values.items()
                if value or not settings_cls.model_config.get("env_ignore_empty")
            ]
        )
        self._typed, self._keep_case = typed, keep_case
        self._field_names = [name for name, _ in Expected.of(settings_cls).fields()]
        super().__init__(settings_cls)

    def __call__(self) -> dict[str, Any]:
        """Return the values of the fields."""
        variables: dict[str, Any] = {}
        for prefix in dict.fromkeys(["", self.env_prefix]):
            self.env_prefix = prefix
            variables = merge(variables, super().__call__())
        result = dict(variables)
        settings = Expected.of(self.settings_cls)
        children = self._children([(path_of(item), item) for item in self._items], settings)
        for name, (expected, entries) in children.items():
            if expected.field is not None:
                # Keep a value that pydantic-settings, or a subclass, has parsed or taken from another key.
                entries = [
                    (path, item)
                    for path, item in _without_stray_folder(entries, expected)
                    if path or not self._is_variable(item) or _text(item) == variables.get(name)
                ]
            elif self._is_variable_of_field(name):
                continue
            if entries and expected.kinds:
                result[name] = merge(variables.get(name), self._convert(entries, expected))
        return result

    def _load_env_vars(self) -> Mapping[str, str | None]:
        variables = {i.key: _text(i) for i in self._items if self._is_variable(i)}
        return dict(
            _SOURCES.parse_env_vars(variables, self.case_sensitive, False, self.env_parse_none_str)
        )

    def _is_variable(self, item: Item) -> bool:
        """Whether pydantic-settings reads a key: one outside any folder, or an alias like ``cache/url``."""
        if is_placeholder(item):
            return False
        return "/" not in unescape(item.key) or self._fold(item.key) in self._folded_names

    @cached_property
    def _folded_names(self) -> frozenset[str]:
        return frozenset(map(self._fold, self._field_names))

    def _is_variable_of_field(self, name: str) -> bool:
        name = self._fold(name).removeprefix(self._fold(self.env_prefix))
        delimiter = self.env_nested_delimiter or "/"
        return any(
            (name + delimiter).startswith(self._fold(own) + delimiter) for own in self._field_names
        )

    def _fold(self, name: str) -> str:
        return name if self.case_sensitive else name.lower()

    def _children(
        self, entries: _Entries, parent: Expected
    ) -> dict[str, tuple[Expected, _Entries]]:
        """Group keys by their next name. A field's name gets the spelling that the field expects."""
        fields, other = list(parent.fields()), parent.value()
        spellings = {self._fold(name): name for name, _ in reversed(fields)}
        spellings |= {name: name for name, _ in fields}
        groups: dict[str, _Entries] = {}
        for ((name, _), *rest), item in entries:
            first, *below = name.split("/")
            if self._fold(name) not in spellings and self._fold(first) in spellings:
                name = first  # "db/host: x" in a file
                rest = [(each, False) for each in below] + rest
            name = (
                spellings.get(name)
                or spellings.get(self._fold(name))
                or (name if self._keep_case else self._fold(name))
            )
            groups.setdefault(name, []).append((rest, item))
        for alias, expected in fields:
            if "/" in alias and (found := self._under_alias(entries, alias, expected)):
                groups.setdefault(alias, []).extend(found)
        return {
            name: (Expected.any_of([each for own, each in fields if own == name] or [other]), group)
            for name, group in groups.items()
        }

    def _under_alias(self, entries: _Entries, alias: str, expected: Expected) -> _Entries:
        """Return the keys of an alias such as ``cache/url``. They may also belong to a field ``cache``."""
        steps, takes_folder = alias.count("/") + 1, expected.takes_list or expected.takes_mapping
        return [
            (path[steps:], item)
            for path, item in entries
            if (len(path) == steps or (takes_folder and len(path) > steps))
            and self._fold("/".join(name for name, _ in path[:steps])) == self._fold(alias)
        ]

    def _convert(self, entries: _Entries, expected: Expected) -> Any:
        entries = _without_stray_folder(entries, expected)
        own = next(
            (self._leaf(item, expected) for path, item in reversed(entries) if not path), None
        )
        if not (entries := [entry for entry in entries if entry[0]]):
            return own
        children = self._children(entries, expected)
        numbers = [str(number) for number in range(len(children))]
        may_be_mapping = expected.takes_mapping or expected.is_open
        if (
            children.keys() == set(numbers)
            and (expected.takes_list or expected.is_open)
            and not (may_be_mapping and any(path[0][1] for path, _ in entries))
        ):
            return [
                self._convert(children[number][1], expected.item(int(number))) for number in numbers
            ]
        return merge(
            own, {name: self._convert(group, inner) for name, (inner, group) in children.items()}
        )

    def _leaf(self, item: Item, expected: Expected) -> Any:
        kinds, text, scalar = expected.kinds, _text(item), value_of(item, typed=True)
        if isinstance(scalar, CapitalizedBoolean):
            scalar = scalar.lower() == "true"
        is_open = expected.is_open
        if text == self.env_parse_none_str:
            return None
        if is_placeholder(item) and (
            is_open or (NoneType in kinds if scalar is None else kinds != (str,))
        ):
            return scalar
        if isinstance(scalar, bytes) and str not in kinds:
            return scalar
        if JSON in kinds or expected.takes_list or expected.takes_mapping:
            with suppress(ValueError):  # validation reports the value
                decoded = self.decode_complex_value(item.key, expected.field or FieldInfo(), text)
                if str not in kinds or decoded is None or isinstance(decoded, list | dict):
                    return decoded
        if not (is_open or str in kinds or bytes in kinds):
            return self._parse(text, scalar, expected)
        if isinstance(scalar, int | float) and (is_open or type(scalar) in kinds):
            if self._typed is None:
                LOG.warning(
                    "the key %s is read as a string, but could be a number or a boolean; narrow the field's "
                    "type, or pass typed= to KvnodeSettingsSource", item.key,
                )  # fmt: skip
            return scalar if self._typed else text
        return text

    def _parse(self, text: str, scalar: object, expected: Expected) -> Any:
        """Convert a value for a type that is not a string, where validation would not."""
        for kind in expected.kinds:
            if self.env_parse_enums and is_a(kind, Enum) and text in kind.__members__:
                return kind[text]
            choices = (
                get_args(kind) if get_origin(kind) is Literal else kind if is_a(kind, Enum) else ()
            )
            for wanted, choice in product((text, scalar), choices):
                if getattr(choice, "value", choice) == wanted:
                    return choice if expected.is_strict else wanted
        if not text:
            return None if NoneType in expected.kinds else text
        numeric = [kind for kind in (bool, int, float) if kind in expected.kinds]
        if len(numeric) > 1 or timedelta in expected.kinds:
            with suppress(ValueError):
                return json.loads(text)
        if expected.is_strict or self.config.get("strict"):
            for kind in expected.kinds:
                with suppress(ValueError, PydanticUserError):
                    return TypeAdapter(kind).validate_python(text)
        return text


def _without_stray_folder(entries: _Entries, expected: Expected) -> _Entries:
    """Omit a folder that has the name of a key, if the key's type cannot hold that folder."""
    names = {path[0][0] for path, _ in entries if path}
    is_list = expected.takes_list and names == {str(number) for number in range(len(names))}
    if is_list or expected.takes_mapping or expected.is_open:
        return entries
    # A list of "null" counts as unset, so without the folder the field would silently get its default.
    unset = b"null" if expected.takes_list else None
    return [(path, item) for path, item in entries if not path and item.value != unset] or entries


def _text(item: Item) -> str:
    return item.value.decode(errors="surrogateescape")
