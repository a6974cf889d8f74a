"""``kvnode acl apply``: declarative management of ACLs."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote

import typer

from kvnode.cli.connection import Cluster, request_object
from kvnode.cli.inputs import open_seekable
from kvnode.cli.output import Output, OutputOption, emit_json, fail, print_message
from kvnode.client import KvnodeClient
from kvnode.errors import PermissionDenied
from kvnode.text.decoding import decode_text, trim

app = typer.Typer(
    help="Manage ACLs declaratively. To manage single objects, use `consul acl`.",
    no_args_is_help=True,
)

_KINDS: Final = ("Policies", "Roles", "Tokens", "AuthMethods", "BindingRules")
"""The kinds of objects in dependency order."""

Item = dict[str, Any]


@app.callback()
def _group() -> None:
    """Without a callback typer would drop the group, which has only one command."""


@app.command("apply")
def apply(
    cluster: Cluster,
    file: Annotated[str, typer.Argument(help="JSON file, or - for stdin.")],
    output: OutputOption = Output.text,
) -> None:
    """Create or update the policies, roles, tokens, auth methods and binding rules in a file.

    The file has one list for each kind: Policies, Roles, Tokens, AuthMethods, BindingRules. The objects
    have the fields of Consul's API. Policies, roles and auth methods are matched by Name, and tokens by
    SecretID. For an auth method in the file, binding rules that are not in the file are deleted;
    nothing else is deleted. A value "@/path" is replaced by the content of that file.

    Example: kvnode acl apply access.json
    """
    with open_seekable(file) as source:
        try:
            document = json.loads(source.read())
        except ValueError as error:
            fail(f"{file} is not JSON: {error}", code=2)
    if not isinstance(document, dict) or not document.keys() <= set(_KINDS):
        fail(f"{file}: expected an object with {', '.join(_KINDS)}", code=2)
    for kind, items in document.items():
        if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
            fail(f"{file}: {kind} is not a list of objects", code=2)
    document = _with_files(document)

    async def apply_all(kv: KvnodeClient) -> list[dict[str, str]]:
        done = []
        async for kind, name, outcome in _apply(cluster, kv, document):
            print_message(f"{kind} {name}: {outcome}")
            done.append({"kind": kind, "name": name, "outcome": outcome})
        return done

    done = cluster.ask(apply_all)
    if output is Output.json:
        emit_json({"success": True, "items": done})


def _with_files(value: Any) -> Any:
    """Replace every ``"@/path"`` value with the content of that file."""
    if isinstance(value, dict):
        return {name: _with_files(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_files(item) for item in value]
    if isinstance(value, str) and value.startswith("@/"):
        try:
            return trim(decode_text(Path(value[1:]).read_bytes()))
        except (OSError, ValueError) as error:
            fail(f"{value[1:]}: {getattr(error, 'strerror', None) or error}", code=2)
    return value


async def _apply(
    cluster: Cluster, kv: KvnodeClient, document: Mapping[str, list[Item]]
) -> AsyncIterator[tuple[str, str, str]]:
    """Apply the file. Yield the kind, name and outcome (made, kept or deleted) of each object."""
    for kind, route, word in (("Policies", "policies", "policy"), ("Roles", "roles", "role")):
        wanted = document.get(kind, ())
        known = {item["Name"]: item["ID"] for item in await _list(kv, route)} if wanted else {}
        for item in wanted:
            await _put(kv, word, known.get(item.get("Name")), item)
            yield word, str(item.get("Name")), _outcome(item.get("Name") in known)
    for item in document.get("Tokens", ()):
        existing = await _token_with_secret(cluster, item.get("SecretID", ""))
        if existing.get("ExpirationTime"):  # the TTL was applied when the token was created
            item = {name: value for name, value in item.items() if name != "ExpirationTTL"}
        await _put(kv, "token", existing.get("AccessorID"), item)
        yield "token", item.get("Description", ""), _outcome(bool(existing))
    methods = document.get("AuthMethods", ())
    existing_names = [item["Name"] for item in await _list(kv, "auth-methods")] if methods else []
    for item in methods:
        name = item.get("Name", "")
        await _put(kv, "auth-method", name if name in existing_names else None, item)
        yield "auth method", name, _outcome(name in existing_names)
    rules = document.get("BindingRules", [])
    async for name, outcome in _bind(kv, {item.get("Name") for item in methods}, rules):
        yield "binding rule", name, outcome


async def _bind(
    kv: KvnodeClient, methods: set[Any], wanted: list[Item]
) -> AsyncIterator[tuple[str, str]]:
    """Create the missing binding rules, then delete all other rules of these auth methods."""
    if not methods and not wanted:
        return
    known = {_rule(item): item["ID"] for item in await _list(kv, "binding-rules")}
    for item in wanted:
        if _rule(item) not in known:
            await _put(kv, "binding-rule", None, item)
            yield str(item.get("BindName")), "made"
    for rule in known.keys() - {_rule(item) for item in wanted}:
        if rule[0] in methods:
            await kv.requester.request("DELETE", f"/v1/acl/binding-rule/{known[rule]}", safe=True)
            yield rule[2], "deleted"


def _rule(item: Item) -> tuple[str, ...]:
    names = ("AuthMethod", "BindType", "BindName", "Selector")
    variables = item.get("BindVars")
    variable = variables.get("Name") or variables.get("name") if isinstance(variables, dict) else ""
    return tuple([str(value or "") for value in (*map(item.get, names), variable)])


async def _list(kv: KvnodeClient, route: str) -> list[Item]:
    reply = await kv.requester.request("GET", f"/v1/acl/{route}", safe=True)
    found: list[Item] = json.loads(reply.body) or []
    return found


async def _put(kv: KvnodeClient, route: str, known: str | None, item: Item) -> None:
    path = f"/v1/acl/{route}" + (f"/{quote(known, safe='')}" if known else "")
    await kv.requester.request("PUT", path, body=json.dumps(item).encode())


async def _token_with_secret(cluster: Cluster, secret: str) -> Item:
    """Return the token with this secret, or an empty object if there is none."""
    if not secret:
        return {}  # otherwise the caller's own token would be returned
    async with replace(cluster, token=secret).client(patient=False) as kv:
        try:
            return dict(await request_object(kv, "/v1/acl/token/self"))
        except PermissionDenied:
            return {}


def _outcome(known: bool) -> str:
    return "kept" if known else "made"
