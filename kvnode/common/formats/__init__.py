"""Converts between configuration files and keys, for ``kvnode kv import``, ``export`` and ``sync``.

An ``Item`` is one key with its value and flags, and a ``FileFormat`` is a file format. A *tree* is a nested
mapping, as in YAML, TOML and JSON: ``app: {port: 80}`` is the key ``app/port``.

- ``conversion.py`` detects the format from a file's name and content, and reads or writes it.
- ``consul.py`` handles Consul's JSON export, ``manifests.py`` ConfigMaps and Secrets, and ``folders.py`` a
  directory with one file per key. Each other format has a module of its name.
- ``trees.py`` converts between trees and keys, ``names.py`` escapes names, and ``options.py`` holds the
  user's choices. ``inputs.py`` reads several layers, and ``spellings.py`` compares their names.

Invariants:

- A value is the literal text in the file: ``1.10``, ``0777`` and ``yes`` are stored as written.
- Byte order marks, UTF-16 and Windows line endings do not affect the result.
- Output is parsed again before it is returned. A key that does not survive this round trip is an error
  that names the key. The tests also compare it with the parsers that applications use.
- An ambiguous file is rejected, and the error names the option that decides.
- An error never contains a value, because it may be a secret.

Neither comments nor the order of keys are preserved.
"""

from kvnode.common.formats.conversion import FileFormat, read, write
from kvnode.common.formats.items import Item

__all__ = ["FileFormat", "Item", "read", "write"]
