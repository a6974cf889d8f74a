"""A settings source for pydantic-settings. It requires the extra ``kvnode[pydantic]``."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext

from kvnode.client.sync import SyncKvnodeClient

try:
    from pydantic_settings import BaseSettings, EnvSettingsSource
except ModuleNotFoundError as error:
    error.add_note("install it with: pip install 'kvnode[pydantic]'")
    raise

__all__ = ["KvnodeSettingsSource"]


class KvnodeSettingsSource(EnvSettingsSource):
    """Reads the fields of a settings class from keys, in the way that they are read from variables.

    Under the prefix ``shop/``, the key ``shop/workers`` sets the field ``workers``, and ``shop/db/host`` the
    nested field ``db.host``. Lists and dictionaries can be JSON.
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

    def _load_env_vars(self) -> Mapping[str, str | None]:
        return {
            name if self.case_sensitive else name.lower(): (
                None if value == self.env_parse_none_str else value
            )
            for name, value in self._values.items()
            if value or not self.env_ignore_empty
        }
