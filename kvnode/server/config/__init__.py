"""The settings of a node: their declaration and loading.

A setting is one field of ``Config`` (``settings.py``) with its type, unit, default, range and help
text. That declaration defines

- the flag ``--http-port`` (and Consul's spelling ``-http-port``),
- the environment variable ``KVNODE_HTTP_PORT``,
- the key ``http_port`` in a TOML, JSON or HCL file (and Consul's ``ports.http``),
- the entry in ``docs/reference/settings.md`` and in ``kvnode agent --help``.

The order of precedence is flags, environment variables, files, defaults.

To add a setting:

1. Declare it in ``Config``, in the section of the documentation where it belongs.
2. Read it under the same name: from ``replica.settings`` in the replica, from ``context.settings`` in
   HTTP routes, and from ``config`` in the storage engine and the agent.
3. Run ``make docs``, which regenerates the documentation, the chart's schema and the list of known
   settings.

A component can subclass ``Config`` to add internal values that only tests change (``ReplicaSettings``,
``HttpSettings``, ``DiscoverySettings``); ``Config.of`` builds such an object. A setting is never copied
under a second name. Limits that depend on the size of the volume are capped in one place,
``kvnode.server.agent.settings.fit_to_volume``.

Invariants:

- An invalid value is a startup error: a ``SettingError`` that names the source of the value.
- An unknown key in a *file* becomes a ``Notice``, which the agent logs, because Consul has many keys
  that do not apply to kvnode. It is a startup error only if access would be wider than configured
  (``protections.py``, ``misspellings.py``).
- A ``Config`` is frozen. Nothing changes while the node runs, except what SIGHUP reloads.

This package does not use the network and creates no directories; ``kvnode.server.agent`` does both.
"""

from kvnode.errors import SettingError
from kvnode.server.config.declaration import Setting
from kvnode.server.config.definitions import Definition
from kvnode.server.config.loading import LoadedConfig, load
from kvnode.server.config.notices import Notice
from kvnode.server.config.settings import SETTINGS, Config

__all__ = [
    "SETTINGS",
    "Config",
    "Definition",
    "LoadedConfig",
    "Notice",
    "Setting",
    "SettingError",
    "load",
]
