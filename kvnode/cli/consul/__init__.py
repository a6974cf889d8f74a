"""The command line under the name ``consul``: Consul's flags, standard output and exit codes.

A command line that Consul accepts has Consul's meaning. Any other one, such as a line with an option that
only kvnode has, runs as it does under the name ``kvnode``. Messages on stderr are always kvnode's.
An invalid or denied request exits with 2, as under the name ``kvnode``, instead of Consul's 1.

- ``main.py`` finds the command, and ``flags.py`` parses its flags as Go does.
- ``kv.py``, ``lock.py``, ``watch.py``, ``cluster.py``, ``files.py`` and ``tls.py`` have the commands whose
  flags or output differ from kvnode's. They send requests through ``api.py``, and format with ``text.py``.
- ``native.py`` runs kvnode's own commands, for the rest.

Typer and the client are imported only where they are needed, because scripts call ``consul kv`` in loops.
"""
