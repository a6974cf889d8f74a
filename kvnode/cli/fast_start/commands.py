"""The simple forms of ``kvnode kv get|put|delete|list``, ``members`` and ``lock``, without typer and
aiohttp.

Scripts and probes run these commands in loops, so they import little more than the standard library's
HTTP client. Only the common spelling of each command is handled here. Anything else, including help and
usage errors, falls back to typer before any change is made. Likewise, after an unexpected response or a
failed connection the full client takes over the request (``fallback.py``). Both paths therefore behave
and print the same, which a test checks.
"""

import json
import os
import re
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Any, Final

from kvnode.cli.fast_start.key_api import PLAIN_KEY, KeyApi, send
from kvnode.cli.fast_start.request import ConnectionOptions, FastRequest
from kvnode.cli.formatting import (
    as_json,
    as_lines,
    document,
    no_such_key,
    put_outcome,
    report_deleted_key,
    report_deleted_prefix,
    report_outcome,
)
from kvnode.cli.hints import collecting_hints
from kvnode.cli.splitter import InvalidArguments, Option, split_words
from kvnode.cli.streams import is_interactive, print_failure, report, write
from kvnode.client.environment import Environment
from kvnode.errors import BadRequest, KvnodeError

if TYPE_CHECKING:
    from kvnode.cli.connection import ClusterAccess

_ADDRESS = re.compile(r"(?:(https?)://)?([A-Za-z0-9.-]+):([0-9]{1,5})/?")
_LIMIT = re.compile(r"[1-9][0-9]{0,5}")
_NUMBER = re.compile(r"[0-9]{1,18}")
_DURATION = re.compile(r"([1-9][0-9]{0,3})([smh]?)")
_TOKEN = re.compile(r"[A-Za-z0-9_.-]*")
_UNITS_S: Final = {"": 1, "s": 1, "m": 60, "h": 3600}
_CONNECTION_OPTIONS: Final = ("--http-addr", "--timeout", "--token", "--ca-file")
_OUTPUT_OPTIONS: Final = ("--output", "-o")


class _Unsupported(Exception):  # not an error: typer takes over
    """The command is not one of the simple forms. Nothing was changed."""


def run(words: Sequence[str]) -> int | None:
    """Run the arguments of ``kvnode``. Return the exit code, or None if typer must handle them."""
    length = 2 if words[:1] == ["kv"] else 1
    name = " ".join(words[:length])
    if name not in _COMMANDS:
        return None
    function, switches, values = _COMMANDS[name]
    options: Mapping[str, str] = {}
    try:
        arguments, options = _split(
            words[length:], switches, (*values, *_CONNECTION_OPTIONS), mixed=name != "lock"
        )
        with collecting_hints(_in_json(options)):
            return function(_target(options), arguments, options)
    except _Unsupported, InvalidArguments:
        return None
    except KvnodeError as error:
        return report(error, offer_stale="--stale" in switches and "--stale" not in options)


# -- the commands -----------------------------------------------------------------------------------


def _get(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    key, stale = _key(arguments), "--stale" in options
    if _in_json(options) and "--raw" not in options:
        pair = _api(target).get(key, stale=stale)
        return _write_json(document(pair)) if pair else print_failure(no_such_key(key))
    value = _api(target).value(key, stale=stale)
    if value is None:
        return print_failure(no_such_key(key))
    return write(value, raw=True) or 0


def _list(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    prefix, stale = _key(arguments) if arguments else "", "--stale" in options
    separator = options.get("--separator")
    if separator and (separator != "/" or _in_json(options)):
        raise _Unsupported
    if _in_json(options):
        from kvnode.client.results import parse_pairs

        pairs = parse_pairs(_api(target).items(prefix, {"stale": stale, "recurse": True}))
        return _write_json([document(pair) for pair in pairs])
    found = _api(target).items(prefix, {"stale": stale, "keys": True, "separator": separator})
    with suppress(TypeError, ValueError):
        if isinstance(keys := json.loads(found), list):
            return write(as_lines(keys)) or 0
    raise _Unsupported  # the full client repeats the read and reports the problem


def _put(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    if len(arguments) != 2:
        raise _Unsupported
    key, flags, cas = _key(arguments[:1]), _number(options, "--flags"), _number(options, "--cas")
    ttl_s = _seconds(options["--ttl"]) if "--ttl" in options else None
    written = _api(target).put(key, _value(arguments[1]), ttl_s, flags=flags, cas=cas)
    return report_outcome(_in_json(options), *put_outcome(key, written))


def _delete(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    api, key, cas = _api(target), _key(arguments), _number(options, "--cas")
    if "--recurse" not in options:
        existed = api.exists(key)
        return report_deleted_key(_in_json(options), key, api.delete(key, cas=cas), existed)
    if cas is not None or (is_interactive() and "--yes" not in options) or api.neighbor(key):
        raise _Unsupported
    count = api.count(key)
    undo = api.undo_if_logged(api.delete_tree(key), key)
    return report_deleted_prefix(_in_json(options), key, count, undo)


def _members(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    if arguments:
        raise _Unsupported
    from kvnode.cli.formatting import format_members
    from kvnode.client.results import parse_members, parse_text

    found = parse_members(send(FastRequest(target, "GET", "/v1/agent/members")).body)
    leader = parse_text(send(FastRequest(target, "GET", "/v1/status/leader")).body)
    return write(format_members(found, leader, in_json=_in_json(options))) or 0


def _lock(target: ConnectionOptions, arguments: list[str], options: Mapping[str, str]) -> int:
    if len(arguments) < 2:
        raise _Unsupported
    limit = [int(_match(_LIMIT, options[name])[0]) for name in ("--limit", "-n") if name in options]
    acquire_s = _seconds(options["--acquire-timeout"]) if "--acquire-timeout" in options else 0
    from kvnode.cli.children.run_locked import LockedRun
    from kvnode.client.client import KvnodeClient

    client = KvnodeClient(
        target.addresses,
        timeout_s=target.timeout_s,
        tls=target.tls,
        token=target.token,
        http_auth=target.http_auth,
    )
    client.requester.use_plain_sender()
    return LockedRun(
        client,
        arguments[0],
        arguments[1:],
        limit=limit[-1] if limit else 1,
        acquire_s=acquire_s or float("inf"),
        verbose="-v" in options or "--verbose" in options,
    ).run()


_Command = Callable[[ConnectionOptions, list[str], Mapping[str, str]], int]
_COMMANDS: Final[Mapping[str, tuple[_Command, Collection[str], Collection[str]]]] = {
    "kv get": (_get, ("--raw", "--stale"), _OUTPUT_OPTIONS),
    "kv list": (_list, ("--stale",), ("--separator", *_OUTPUT_OPTIONS)),
    "kv put": (_put, (), ("--flags", "--cas", "--ttl", *_OUTPUT_OPTIONS)),
    "kv delete": (_delete, ("--recurse", "--yes"), ("--cas", *_OUTPUT_OPTIONS)),
    "members": (_members, (), _OUTPUT_OPTIONS),
    "lock": (_lock, ("--verbose", "-v"), ("--limit", "-n", "--acquire-timeout")),
}
"""The handler of each command, its supported boolean options, and its supported options with a value."""


def _api(target: ConnectionOptions) -> KeyApi:
    def connect() -> ClusterAccess:
        from kvnode.cli.connection import ClusterAccess
        from kvnode.client.tls import ClientTls

        return ClusterAccess(
            addresses=list(target.addresses),
            timeout_s=target.timeout_s,
            tls=target.tls or ClientTls(),
            token=target.token,
            http_auth=target.http_auth,
        )

    return KeyApi(connect, target)


def _write_json(found: Any) -> int:
    return write(as_json(found)) or 0


# -- parsing the arguments --------------------------------------------------------------------------


def _split(
    words: Sequence[str], switches: Collection[str], values: Collection[str], *, mixed: bool
) -> tuple[list[str], dict[str, str]]:
    """Return the arguments and the options. Typer has the same splitter, so both read a line alike."""
    known = {name: Option(name in values, "") for name in (*switches, *values)}
    given = split_words(words, known, mixed=mixed, exact=True)
    rest = iter(given.options)
    options = {name: next(rest) if name in values else "on" for name in rest}
    formats = [options[name] for name in _OUTPUT_OPTIONS if name in options]
    if not all(options.values()) or formats not in ([], ["json"], ["text"]):
        raise _Unsupported
    return given.arguments, options


def plain_target(environment: Environment, timeout_s: float) -> ConnectionOptions | None:
    """Return the target of a ``FastRequest``, or None if the settings require the full client."""
    try:
        return _resolve(environment, timeout_s)
    except _Unsupported:
        return None


def _target(options: Mapping[str, str]) -> ConnectionOptions:
    named = {name[2:].replace("-", "_"): value for name, value in options.items()}
    return _resolve(Environment(named), _seconds(options.get("--timeout", "30")))


def _resolve(environment: Environment, timeout_s: float) -> ConnectionOptions:
    addresses = environment.addresses()
    parts = [_match(_ADDRESS, address).groups() for address in addresses]
    schemes = {scheme or "http" for scheme, _, _ in parts}
    if len(schemes) != 1:
        raise _Unsupported
    if (file := environment.path("token_file")) and not os.path.isfile(file):
        raise _Unsupported  # a pipe can be read only once, and typer may still take over
    token = environment.token()
    if not token and environment.text("auth_method"):
        raise _Unsupported  # only the full client can log in
    _match(_TOKEN, token)
    tls = environment.tls() if schemes == {"https"} else None
    if tls and (tls.cert_file or tls.key_file or tls.server_name or not tls.verify):
        raise _Unsupported
    _, host, port = parts[0]
    return ConnectionOptions(
        host, int(port), addresses, timeout_s, token, tls, environment.http_auth()
    )


def _match(form: re.Pattern[str], text: str) -> re.Match[str]:
    match = form.fullmatch(text)
    if match is None:
        raise _Unsupported
    return match


def _key(arguments: list[str]) -> str:
    if len(arguments) != 1:
        raise _Unsupported
    return _match(PLAIN_KEY, arguments[0])[0]


def _seconds(text: str) -> int:
    number, unit = _match(_DURATION, text).groups()
    return int(number) * _UNITS_S[unit]


def _in_json(options: Mapping[str, str]) -> bool:
    return any(options.get(name) == "json" for name in _OUTPUT_OPTIONS)


def _number(options: Mapping[str, str], name: str) -> int | None:
    return int(_match(_NUMBER, options[name])[0]) if name in options else None


def _value(given: str) -> bytes:
    """Like ``inputs.argument_bytes``, but falls back to typer wherever that would print a message."""
    if given.startswith("@"):
        with suppress(OSError):
            if os.path.isfile(given[1:]):
                with open(given[1:], "rb") as file:
                    return _within_limit(file)
        raise _Unsupported
    if given != "-":
        return given.encode(errors="surrogateescape")
    if sys.stdin is None or sys.stdin.isatty():
        raise _Unsupported
    return _within_limit(sys.stdin.buffer)


def _within_limit(file: IO[bytes]) -> bytes:
    from kvnode.common.limits import INPUT_FILE, LimitError

    try:
        return INPUT_FILE.read(file)
    except LimitError as error:
        raise BadRequest(str(error)) from None
