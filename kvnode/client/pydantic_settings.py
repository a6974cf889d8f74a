"""A settings source for pydantic-settings. It requires the extra ``kvnode[pydantic]``."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import nullcontext
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from kvnode.client.sync import SyncKvnodeClient

try:
    from pydantic import BaseModel
    from pydantic_settings import BaseSettings, EnvSettingsSource
except ModuleNotFoundError as error:
    error.add_note("install it with: pip install 'kvnode[pydantic]'")
    raise

__all__ = ["KvnodeSettingsSource"]


class KvnodeSettingsSource(EnvSettingsSource):
    """Reads the fields of a settings class from keys, in the way that they are read from variables.

    Under the prefix ``shop/``, the key ``shop/workers`` sets the field ``workers``, and ``shop/db/host`` the
    nested field ``db.host``. Lists and dictionaries can be JSON. The lists and nulls of an imported file
    work too: ``shop/hosts/0`` is a list item, and an empty value is None for a field such as ``int | None``.
    """

    def __init__(
        self,
        settings_cls: type[BaseSettings],
        keys: str | Mapping[str, str],
        *,
        client: SyncKvnodeClient | None = None,
    ) -> None:
        """Read the keys.

        Args:
            settings_cls: The settings class.
            keys: A prefix to read from the cluster, or a ``LiveConfig``, which needs no request.
            client: The client for reading a prefix. By default the environment variables configure one.
        """
        if isinstance(keys, str):
            with (
                SyncKvnodeClient() if client is None else nullcontext(client) as kv,
                kv.live_config(keys) as config,
            ):
                keys = config
        self._values = dict(keys.items())
        super().__init__(settings_cls, env_prefix="", env_nested_delimiter="/")

    def __call__(self) -> dict[str, Any]:
        """Return the values of the fields."""
        return dict(_restore_structure(super().__call__(), self.settings_cls))

    def _load_env_vars(self) -> Mapping[str, str | None]:
        return {
            name if self.case_sensitive else name.lower(): (
                None if value == self.env_parse_none_str else value
            )
            for name, value in self._values.items()
            if value or not self.env_ignore_empty
        }


def _restore_structure(value: Any, annotation: Any) -> Any:
    """Turn numbered keys into a list, and an empty value into None, where only these fit the annotation."""
    kinds = _alternatives(annotation)
    if value == "" and NoneType in kinds and not any(kind in kinds for kind in (str, bytes, Any)):
        return None
    kinds = [kind for kind in kinds if kind is not NoneType]
    if not isinstance(value, dict) or len(kinds) != 1:
        return value
    kind, arguments = get_origin(kinds[0]) or kinds[0], get_args(kinds[0]) or (Any,)
    if not isinstance(kind, type):
        return value
    if issubclass(kind, BaseModel):
        fields = {
            name.lower(): field.annotation
            for own, field in kind.model_fields.items()
            for name in (own, field.alias or own)
        }
        return {k: _restore_structure(v, fields.get(str(k).lower())) for k, v in value.items()}
    if issubclass(kind, Mapping):
        return {k: _restore_structure(v, arguments[-1]) for k, v in value.items()}
    numbers = [str(number) for number in range(len(value))]
    if issubclass(kind, Collection) and value.keys() == set(numbers):
        item = arguments[0] if arguments[1:] in ((), (...,)) else Any
        return [_restore_structure(value[number], item) for number in numbers]
    return value


def _alternatives(annotation: Any) -> list[Any]:
    """Return the members of a union, or else the type itself, without ``Annotated``."""
    if get_origin(annotation) is Annotated:
        return _alternatives(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        return [kind for member in get_args(annotation) for kind in _alternatives(member)]
    return [annotation]
