"""Suggests kvnode's equivalents for commands and options from Consul, etcd and other tools."""

from __future__ import annotations

from typing import Final

_COMMANDS: Final = {
    "auth": "acl bootstrap",
    "backup": "snapshot save",
    "check": "bench",
    "cp": "kv cp",
    "del": "kv delete",
    "delete": "kv delete",
    "elect": "lock",
    "endpoint": "status",
    "export": "kv export",
    "get": "kv get",
    "history": "kv history",
    "import": "kv import",
    "keygen": "tls secret",
    "keys": "kv list",
    "lease": "kv put --ttl, or kvnode lock",
    "list": "kv list",
    "ls": "kv list",
    "member": "members",
    "move-leader": "operator raft transfer-leader",
    "mv": "kv mv",
    "policy": "acl policy",
    "put": "kv put",
    "restore": "snapshot restore",
    "rm": "kv delete",
    "role": "acl role",
    "run": "agent",
    "server": "agent",
    "service": "services",
    "set": "kv put",
    "start": "dev",
    "stop": "dev stop",
    "token": "acl token",
    "txn": "kv txn",
    "up": "dev",
    "user": "acl token",
    "watch": "kv watch",
    "services list": "catalog services",
    "session create": "lock",
    "kv copy": "kv cp",
    "kv del": "kv delete",
    "kv keys": "kv list",
    "kv ls": "kv list",
    "kv move": "kv mv",
    "kv remove": "kv delete",
    "kv rename": "kv mv",
    "kv rm": "kv delete",
    "kv set": "kv put",
    "snapshot status": "snapshot inspect",
}
_OPTIONS: Final = {
    "--acquire": "kvnode lock",
    "--endpoints": "--http-addr",
    "--keys": "kvnode kv list",
    "--keys-only": "kvnode kv list",
    "--lease": "--ttl",
    "--modify-index": "--cas with the index",
    "--prefix": "--recurse",
    "--write-out": "--output",
}


def suggest_command(words: str) -> str:
    """Return the equivalent of an unknown command, or an empty string."""
    return f"kvnode {_COMMANDS[words]}" if words in _COMMANDS else ""


def suggest_option(name: str) -> str:
    """Return the equivalent of an unknown option, or an empty string."""
    return _OPTIONS.get(name, "")
