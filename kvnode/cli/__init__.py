"""The ``kvnode`` command line.

Results go to stdout and messages to stderr, so every command works in a pipe. ``--output json`` prints
one JSON document per command. The exit code is 0 for success, 1 for not found, rejected or unreachable,
2 for a usage error, an invalid request or missing permissions, 3 for a restore or an undo that skipped
something, and 4 for a saved plan whose target has changed.

- ``main.py`` runs a command and turns errors into exit codes. ``loader.py`` imports only that command.
- ``commands/`` has one module per command or group. Most are clients of a running node through
  ``kvnode.client``, and share the options in ``connection.py``. ``concurrency.py`` sends many requests.
- ``fast_start/`` runs the most common commands without importing typer.
- ``consul/`` gives commands the flags, output and exit codes of Consul's when kvnode is invoked by that name.
- ``fast_start/key_api.py`` reads, writes and deletes keys for all three of these.
- ``children/`` starts and supervises child processes, for ``dev``, ``lock``, ``exec`` and others.
- ``splitter.py`` separates options from arguments, and ``arguments.py`` passes them to typer.
  ``plain_values.py``, ``durations.py`` and ``inputs.py`` parse input; ``formatting.py``, ``output.py`` and
  ``streams.py`` write output, ``hints.py`` adds advice to it, and ``progress.py`` draws a bar.
- ``acl/``, ``archives/``, ``bench/``, ``cluster/``, ``keys/`` and ``watching/`` hold the logic that
  commands share, by subject. ``lock_holders.py`` names the holders of locks.
- ``migration/`` compares Consul with this cluster, for ``migrate check``.
- ``help.py`` formats ``--help``, from which ``scripts/cli_docs.py`` generates the reference page.
- ``container_probe.py`` is the image's health check.

``kvnode agent`` does not use typer: ``kvnode.server.config`` parses its flags.

Invariants:

- A command terminates only processes that it started.
- Only this package prints; the packages below it log.
"""
