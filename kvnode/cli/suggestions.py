"""Suggests kvnode's equivalents for commands and options from Consul, etcd and other tools."""

from typing import Final

_COMMANDS: Final = {
    "auth": "acl bootstrap",
    "backup": "snapshot save",
    "check": "bench",
    "cp": "kv cp",
    "del": "kv delete",
    "delete": "kv delete",
    "diff": "kv diff",
    "elect": "lock",
    "endpoint": "status",
    "export": "kv export",
    "get": "kv get",
    "grep": "kv grep",
    "history": "kv history",
    "import": "kv import",
    "keygen": "tls secret",
    "keys": "kv list",
    "lease": "kv put --ttl, or kvnode lock",
    "list": "kv list",
    "log": "kv log, or kvnode monitor",
    "ls": "kv list",
    "member": "members",
    "move-leader": "operator raft transfer-leader",
    "mv": "kv mv",
    "policy": "acl policy",
    "put": "kv put",
    "restore": "snapshot restore",
    "revert": "kv undo",
    "rm": "kv delete",
    "role": "acl role",
    "rollback": "kv rollback",
    "run": "agent",
    "search": "kv grep",
    "server": "agent",
    "service": "services",
    "set": "kv put",
    "start": "dev",
    "stop": "dev stop",
    "token": "acl token",
    "txn": "kv txn",
    "undo": "kv undo",
    "up": "dev",
    "user": "acl token",
    "watch": "kv watch",
    "services list": "catalog services",
    "session create": "lock",
    "kv copy": "kv cp",
    "kv del": "kv delete",
    "kv find": "kv grep",
    "kv keys": "kv list",
    "kv ls": "kv list",
    "kv move": "kv mv",
    "kv remove": "kv delete",
    "kv rename": "kv mv",
    "kv restore": "kv undo, or kvnode kv rollback",
    "kv revert": "kv undo, or kvnode kv rollback",
    "kv rm": "kv delete",
    "kv search": "kv grep",
    "kv set": "kv put",
    "kv undelete": "kv undo",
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
