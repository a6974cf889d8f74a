"""Suggests kvnode's equivalents for commands and options from Consul, etcd and other tools."""

from __future__ import annotations

from typing import Final

_COMMANDS: Final = {
    "auth": "acl apply",
    "backup": "snapshot save",
    "check": "bench",
    "cp": "kv cp",
    "del": "kv delete",
    "delete": "kv delete",
    "elect": "lock",
    "endpoint": "members",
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
    "put": "kv put",
    "restore": "snapshot restore",
    "rm": "kv delete",
    "role": "acl apply",
    "run": "agent",
    "server": "agent",
    "session": "lock, or the HTTP API under /v1/session/",
    "set": "kv put",
    "start": "dev",
    "status": "members",
    "stop": "dev stop",
    "txn": "kv txn",
    "up": "dev",
    "user": "acl apply",
    "watch": "kv watch",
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
_CONSUL_ONLY: Final = frozenset({
    "catalog", "event", "force-leave", "info", "join", "leave", "login", "logout", "maint", "monitor",
    "reload", "services", "acl auth-method", "acl binding-rule", "acl bootstrap", "acl policy",
    "acl role", "acl token",
})  # fmt: skip
"""Consul CLI commands that work against kvnode and have no kvnode equivalent."""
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
    if words in _CONSUL_ONLY:
        return f"consul {words}: the Consul CLI works with kvnode"
    return f"kvnode {_COMMANDS[words]}" if words in _COMMANDS else ""


def suggest_option(name: str) -> str:
    """Return the equivalent of an unknown option, or an empty string."""
    return _OPTIONS.get(name, "")
