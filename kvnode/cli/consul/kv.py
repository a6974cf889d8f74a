"""``consul kv``."""

import os
import re
from base64 import b64decode
from collections.abc import Mapping
from typing import Any, Final

from kvnode.cli.consul.api import Api
from kvnode.cli.consul.flags import ConsulCommand, Line, NotConsulSyntax
from kvnode.cli.consul.text import go_json, print_lines
from kvnode.cli.formatting import index_mismatch, no_such_key
from kvnode.cli.streams import print_failure
from kvnode.errors import BadRequest

_DETAILS: Final = ("CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex", "Session", "Value")


def _get(line: Line) -> int:
    key, api = line.argument(0).removeprefix("/"), Api(line)
    if line.is_on("keys"):
        query = {"keys": "", "separator": line.text("separator", "/") or None}
        return print_lines(api.read_keys(key, query))
    recurse = line.is_on("recurse")
    if not (key or recurse):
        raise BadRequest("missing key; use -recurse to print all keys")
    entries = api.read_keys(key, {"recurse": recurse})
    if not (entries or recurse):
        return print_failure(no_such_key(key))
    in_base64 = line.is_on("base64")
    for entry in entries:
        encoded = entry["Value"] or ""
        entry["Value"] = (
            encoded if in_base64 else b64decode(encoded).decode(errors="surrogateescape")
        )
    if line.is_on("detailed"):
        return print_lines(("\n" if at else "") + _details(each) for at, each in enumerate(entries))
    return print_lines(f"{e['Key']}:{e['Value']}" if recurse else e["Value"] for e in entries)


def _details(entry: Mapping[str, Any]) -> str:
    shown = {"Session": "-", **entry}
    return "\n".join(name if shown[name] == "" else f"{name:<17}{shown[name]}" for name in _DETAILS)


def _put(line: Line) -> int:
    key, index, session = line.argument(0), _cas_index(line), line.text("session")
    if re.fullmatch(r"--(add|cas)=[+-]?\d+", line.argument(1)):
        raise NotConsulSyntax("the value is an option of kvnode's")
    if not key:
        raise BadRequest("missing key")
    query = {"flags": str(line.number("flags"))}
    action = next((name for name in ("acquire", "release") if line.is_on(name)), "")
    if action and not session:
        raise BadRequest(f"-{action} requires -session")
    done, failure = f"Data written to: {key}", index_mismatch("stored", key)
    if index is not None:
        query["cas"] = str(index)
    elif action:
        query[action] = session
        done, failure = f"Lock {action}d on: {key}", f"the lock on {key} was not {action}d"
    value = _value(line.argument(1), in_base64=line.is_on("base64"))
    api = Api(line)
    if not api.put(key, value, None, **query):
        if action in query:
            from kvnode.cli.lock_holders import with_holders

            failure = api.cluster.call(lambda kv: with_holders(kv, failure, [key]))
        return print_failure(failure)
    return print_lines([f"Success! {done}"])


def _value(given: str, *, in_base64: bool) -> bytes:
    value = os.fsencode(given)
    if given == "-" or given.startswith("@"):
        from kvnode.cli.inputs import argument_bytes

        value = argument_bytes(given)
    try:
        return b64decode(value.translate(None, b"\r\n"), validate=True) if in_base64 else value
    except ValueError as error:
        raise BadRequest(f"the value is not valid base64: {error}") from error


def _cas_index(line: Line) -> int | None:
    """Return the index of a compare-and-set, or None. 0 means that the key must not exist."""
    if line.find("cas") is None:
        return None
    if line.find("modify-index"):
        return line.number("modify-index") if line.is_on("cas") else None
    if line.text("cas", line.argument(0)).isdigit():
        raise NotConsulSyntax("-cas takes its index from -modify-index")  # kvnode's --cas INDEX
    if line.is_on("cas"):
        raise BadRequest("-cas requires -modify-index")
    return None


def _delete(line: Line) -> int:
    key, index = line.argument(0).removeprefix("/"), _cas_index(line)
    recurse = line.is_on("recurse")
    if not (key or recurse):
        raise BadRequest("missing key; use -recurse to delete all keys")
    if index is None and line.number("modify-index"):
        raise BadRequest("-modify-index requires -cas")
    if index is not None and recurse:
        raise BadRequest("-recurse and -cas are mutually exclusive")
    if recurse:
        Api(line).delete_tree(key)
    elif not Api(line).delete(key, cas=index):
        return print_failure(index_mismatch("deleted", key))
    return print_lines([f"Success! Deleted {'keys with prefix' if recurse else 'key'}: {key}"])


def _export(line: Line) -> int:
    from base64 import b64encode

    from kvnode.cli.keys.bulk import read_all

    prefix, api = line.argument(0).removeprefix("/"), Api(line)
    pairs = api.cluster.call(
        lambda kv: read_all(kv, prefix, "stale" if api.is_stale else "default")
    )
    entries = [
        {"key": p.key, "flags": p.flags, "value": b64encode(p.value).decode()} for p in pairs
    ]
    return print_lines([go_json(entries, "\t")])


def _import(line: Line) -> int:
    from kvnode.cli.commands.import_export import Import
    from kvnode.cli.keys.file_items import read_inputs
    from kvnode.cli.output import Output
    from kvnode.common.formats.options import ReadOptions

    if line.has_two_dashes("prefix"):
        raise NotConsulSyntax("--prefix adds no slash")
    prefix = line.text("prefix").rstrip("/")
    prefix += "/" if prefix else ""
    [items] = read_inputs([line.argument(0) or "-"], None, ReadOptions(environment=os.environ))
    last_values = list({item.key: item._replace(ttl="") for item in items}.values())
    Import(Api(line).cluster, Output.text, force=True, writes_all=True).store(last_values, prefix)
    return print_lines(f"Imported: {prefix}{item.key}" for item in items)


COMMANDS: Final = {
    "kv get": ConsulCommand(_get, "base64 detailed keys recurse separator=", "KEY"),
    "kv put": ConsulCommand(
        _put, "acquire base64 cas flags= modify-index= release session=", "KEY DATA"
    ),
    "kv delete": ConsulCommand(_delete, "cas modify-index= recurse", "KEY"),
    "kv export": ConsulCommand(_export, "", "PREFIX"),
    "kv import": ConsulCommand(_import, "prefix=", "DATA"),
}
