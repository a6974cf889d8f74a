"""Files in which people keep configuration, read as keys and values, and written again.

Vocabulary: an *item* is one key with its value and flags (``Item``); a *form* is a kind of file (``Form``); a
*tree* is nested names, as YAML, TOML and JSON have them. ``app: {port: 80}`` is the key ``app/port``.

- ``forms.py`` finds out the form by a file's name and content, and reads or writes it.
- ``consul.py`` has Consul's JSON, ``trees.py`` JSON, YAML and TOML, ``lines.py`` files of ``name=value``,
  ``manifests.py`` ConfigMaps and Secrets, ``folders.py`` a folder with a file for each key.

Invariants:

- A value is the text that stands in the file: ``1.10``, ``0777`` and ``yes`` are stored as they are written.
- Byte-order marks, UTF-16 and Windows' line ends change nothing about the result.
- What is written is read again before it is given out. A key that would come back differently is refused by
  its name.
- A file that can be understood in two ways is refused, with a sentence that says why.
- An error never shows a value: it may be a secret.

What it does not do: replace variables within values, keep comments or the order of keys.
"""

from kvnode.formats.conversion import Form, read, write
from kvnode.formats.items import Item

__all__ = ["Form", "Item", "read", "write"]
