"""The entry point of ``kvnode``: runs a command and turns errors into exit codes."""

import os
import sys
from collections.abc import Sequence
from typing import NoReturn

from kvnode import __version__
from kvnode.cli.streams import finish_output, prepare_streams, print_message
from kvnode.client.wording import command_line_advice

CONSUL_VERSION = "1.22.0"
"""The version that is printed when invoked as ``consul``. Test suites that start Consul parse it."""
_CONSUL_BUILD = {
    "Version": CONSUL_VERSION, "Revision": "", "Prerelease": "", "RPC": {"Default": 2, "Min": 2, "Max": 3},
}  # fmt: skip
_RARELY_USED = (
    "_colorize", "bz2", "compression.zstd", "hashlib", "html", "idna", "lzma", "platform", "shellingham",
    "tempfile", "textwrap", "tokenize",
)  # fmt: skip
"""Modules that libraries import at their top, but that few commands use."""


def main(argv: Sequence[str] | None = None) -> NoReturn:
    """Run the command line and exit: the package's docstring lists the exit codes."""
    words = list(sys.argv[1:] if argv is None else argv)
    prepare_streams()
    try:
        with command_line_advice():
            _run(os.path.basename(sys.argv[0]), words)
    except KeyboardInterrupt:
        sys.exit(130)
    except MemoryError:
        print_message("kvnode: out of memory; give the command more memory, or less input")
        sys.exit(1)
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        print_message(f"kvnode: {where}{error.strerror or error}")
        sys.exit(1)
    finally:
        finish_output()


def _run(program: str, words: list[str]) -> NoReturn:
    if program == "docker-entrypoint.sh":  # config.invocation.ENTRY_POINT, which is slow to import
        from kvnode.cli.entry_point import program_of

        program, words = program_of(program, words)
    if program == "consul":
        from kvnode.cli.consul import main as consul

        code = consul.run(words)
        if code is not None:
            sys.exit(code)
    # Scripts run these commands in loops, so they skip the slow import of typer.
    if words[:1] in (["kv"], ["members"], ["lock"]):
        from kvnode.cli.fast_start import commands as quick

        code = quick.run(words)
        if code is not None:
            sys.exit(code)
    if words[:1] == ["agent"]:
        from kvnode.common.process import signals

        with signals.held():
            from kvnode.cli.commands import agent

            sys.exit(agent.run(words[1:], program))
    if words[:1] in (["version"], ["--version"], ["-version"], ["-v"]):
        sys.stdout.write(version_text(program, words[1:]))
        sys.exit(0)
    if words[:1] == ["dev"] and "--" in words:
        from kvnode.cli.commands import dev

        # Typer would parse the first agent flag as a subcommand.
        at = words.index("--")
        dev.AGENT_FLAGS.set(tuple(words[at + 1 :]))
        del words[at:]
    from kvnode.common.process.imports import quick_imports

    with quick_imports(deferred=_RARELY_USED):
        from kvnode.cli.loader import one_command

        app = one_command(words)
        if app is None:
            from kvnode.cli import app as commands

            app = commands.app
    app(words, prog_name="kvnode")
    sys.exit(0)


def version_text(program: str, words: Sequence[str]) -> str:
    """Return the output of ``version``. When invoked as ``consul``, the first line imitates Consul's."""
    import json
    import platform

    from kvnode.common.process.build_info import is_compiled

    python = f"{platform.python_implementation()} {platform.python_version()}"
    if program == "consul" and "=".join(words).lstrip("-") == "format=json":
        return json.dumps(_CONSUL_BUILD, indent=3) + "\n"
    if "json" in words or "--output=json" in words:
        info = {"version": __version__, "python": python, "compiled": is_compiled()}
        return json.dumps(info) + "\n"
    if program == "consul":
        return f"Consul v{CONSUL_VERSION}\nkvnode v{__version__} on {python}\n"
    build = "compiled" if is_compiled() else "interpreted"
    machine = f"{platform.system()} {platform.machine()}"
    return f"kvnode v{__version__}\n{python} on {machine}, {build}\n"
