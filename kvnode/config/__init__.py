"""The settings of a node: each declared once, read from four places, documented from its declaration.

A setting is one field of ``Config`` (``settings.py``) with its type, unit, default, bounds and help text. The
declaration gives

- the flag ``--http-port`` (and Consul's spelling ``-http-port``),
- the environment variable ``KVNODE_HTTP_PORT``,
- the member ``http_port`` of a TOML, JSON or HCL file (and Consul's ``ports.http``),
- its row in ``docs/reference/settings.md`` and in ``kvnode agent --help``.

Flags win over variables, variables over files, files over defaults.

To add a setting:

1. Declare it in ``Config``, in the section of the documentation where it belongs.
2. Read it where it is needed, under the same name: the driver and all that belongs to it have it in
   ``replica.settings``, the HTTP routes in ``context.settings``, the engine and the agent in ``config``.
3. Run ``make docs``, which writes the documentation, the chart's schema and the list of known settings.

A part may extend ``Config`` by values that no operator sets and tests change (``ReplicaSettings``,
``HttpSettings``, ``DiscoverySettings``); ``Config.of`` makes such an object. What the operator sets is never
copied under a second name. What depends on the size of the volume is cut in one place,
``kvnode.agent.settings.fit_to_volume``.

Invariants:

- A value that cannot be used stops the start with a ``SettingError`` that names where it was given.
- An unknown key in a *file* becomes a ``Notice``, which the agent logs, because Consul has many keys that
  do not apply here. A key that protects something takes effect or stops the start (``protections.py``).
- A ``Config`` is frozen: nothing changes while the node runs, except what SIGHUP reads again.

This package does not touch the network and creates no directories; ``kvnode.agent`` does.
"""

from kvnode.config.declaration import Setting
from kvnode.config.definitions import Definition
from kvnode.config.loading import Loaded, load
from kvnode.config.notices import Notice
from kvnode.config.settings import SETTINGS, Config
from kvnode.errors import SettingError

__all__ = [
    "SETTINGS",
    "Config",
    "Definition",
    "Loaded",
    "Notice",
    "Setting",
    "SettingError",
    "load",
]
