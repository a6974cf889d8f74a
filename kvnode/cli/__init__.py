"""The command line: ``kvnode agent | dev | kv | members | operator | tls | version``.

Results go to stdout, messages to stderr, so every command works in a pipe. ``--output json`` gives one JSON
document per command. Exit codes: 0 success; 1 not found, refused or unreachable; 2 wrong usage; 3 a
restore that skipped records.

- ``main.py`` runs a command and turns errors into exit codes; ``loader.py`` finds the command by its name and
  imports no other; ``commands.py`` has them all.
- ``arguments.py`` tells options from arguments, in every order that people and Consul's scripts use;
  ``durations.py`` and ``inputs.py`` parse what is given, ``output.py`` and ``streams.py`` write.
- ``agent_command.py`` reads the flags of ``kvnode agent``. They are Consul's too, single dashes included,
  which typer cannot parse, so ``kvnode.config`` has a parser for them.
- ``dev.py`` and ``supervisor.py`` run a whole cluster on this machine.
- ``tls.py`` makes certificates.
- ``transfer.py``, ``sync.py``, ``render.py`` and ``restarting.py`` bring configuration into the store and to
  programs; ``bulk.py`` writes many keys, ``following.py`` waits for changes.
- The other files are clients of a running node, over ``kvnode.client``; ``cluster.py`` has the options that
  they share.

Invariants:

- Only processes that were started here are ever ended here.
- Only this package prints; everything below it logs.
"""
