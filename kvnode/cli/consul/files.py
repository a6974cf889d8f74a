"""``consul snapshot save``, ``snapshot restore`` and ``debug``."""

import io
import json
from contextlib import redirect_stdout
from typing import Final

from kvnode.cli.consul.api import Api
from kvnode.cli.consul.flags import ConsulCommand, Line, NotConsulSyntax
from kvnode.cli.consul.text import print_lines
from kvnode.cli.output import Output
from kvnode.errors import BadRequest

_TRANSFER_S: Final = 600.0
_DEBUG_S: Final = 120.0


def _save(line: Line) -> int:
    from kvnode.cli.commands.snapshot import save

    file, api, timeout_s = _transfer(line)
    if file == "-":
        raise NotConsulSyntax("- is not a file")
    captured = io.BytesIO()
    with redirect_stdout(io.TextIOWrapper(captured)):
        save(api.cluster, file, stale=api.is_stale, output=Output.json, timeout=timeout_s)
        index = json.loads(captured.getvalue())["index"]
    return print_lines([f"Saved and verified snapshot to index {index}"])


def _restore(line: Line) -> int:
    from kvnode.cli.commands.snapshot import restore

    file, api, timeout_s = _transfer(line)
    restore(api.cluster, file, timeout=timeout_s)
    return print_lines(["Restored snapshot"])


def _transfer(line: Line) -> tuple[str, Api, float]:
    """Return the archive's file name, the connection and its timeout."""
    if not line.argument(0):
        raise BadRequest("missing file")
    timeout_s = line.seconds("timeout", _TRANSFER_S, least=0.1)
    return line.argument(0), Api(line, timeout_s), timeout_s


def _debug(line: Line) -> int:
    from kvnode.cli.commands.debug import debug

    if line.text("output").lower() in tuple(Output):
        raise NotConsulSyntax("-output names the archive")
    if not line.is_on("archive", default=True):
        raise BadRequest("-archive=false is not supported; unpack the archive instead")
    api = Api(line, line.seconds("timeout", 3, least=0.1))
    debug(api.cluster, line.text("output"), line.seconds("duration", _DEBUG_S))
    return 0


COMMANDS: Final = {
    "snapshot save": ConsulCommand(_save, "", "FILE"),
    "snapshot restore": ConsulCommand(_restore, "", "FILE"),
    "debug": ConsulCommand(_debug, "archive capture= duration= interval= output="),
}
