"""The ``kvnode`` command line.

Results go to stdout and messages to stderr, so every command works in a pipe. ``--output json`` prints
one JSON document per command. The exit code is 0 for success, 1 for not found, rejected or unreachable,
2 for a usage error, an invalid request or missing permissions, and 3 for a restore or an undo that skipped
something.

- ``main.py`` runs a command and turns errors into exit codes. ``loader.py`` imports only that command.
- ``commands/`` has one module per command or group. Most are clients of a running node through
  ``kvnode.client``, and share the options in ``connection.py``.
- ``fast_start/`` runs the most common commands without importing typer.
- ``consul/`` gives commands the flags, output and exit codes of Consul's when kvnode is invoked by that name.
- ``fast_start/key_api.py`` reads, writes and deletes keys for all three of these.
- ``children/`` starts and supervises child processes, for ``dev``, ``lock``, ``exec`` and others.
- ``splitter.py`` separates options from arguments, and ``arguments.py`` passes them to typer.
  ``durations.py`` and ``inputs.py`` parse input; ``formatting.py``, ``output.py`` and ``streams.py`` write
  output.
- ``effects.py`` reports what a write changed or would change, and ``lock_holders.py`` names holders.
- ``bulk.py``, ``copying.py`` and ``deletion.py`` change many keys, ``prefixes.py`` selects the keys of a
  prefix, ``key_watcher.py`` waits for changes, ``templates.py`` renders, and ``object_store.py`` talks to S3.
- ``archive_input.py`` opens and decrypts snapshot archives, and ``age_keys.py`` reads their keys.
- ``sources.py`` and ``file_items.py`` read the sets of keys that commands compare, ``plans.py`` prints and
  applies the differences, ``line_diff.py`` compares values, ``undo_hint.py`` prints the command that undoes
  a write, and ``moments.py`` parses indexes and times.
- ``acl_*.py`` support the ACL commands, ``diagnosis.py`` explains a cluster's problems for ``status``, and
  ``log_stream.py`` follows a node's log.
- ``help.py`` formats ``--help``, from which ``scripts/cli_docs.py`` generates the reference page.
- ``container_probe.py`` is the image's health check.

``kvnode agent`` does not use typer: ``kvnode.config`` parses its flags.

Invariants:

- A command terminates only processes that it started.
- Only this package prints; the packages below it log.
"""
