"""A node of the observed version, and the records that each case starts with."""

from __future__ import annotations

import base64
import json
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.suites.upgrades.differential import forks
from tests.support.waiting import HANG_S, block_until, fetch

MANAGEMENT: Final = "00000000-0000-4000-8000-00000000000a"
_SECURED: Final = {
    "KVNODE_ACL_ENABLED": "true",
    "KVNODE_ACL_DEFAULT_POLICY": "deny",
    "KVNODE_ACL_INITIAL_MANAGEMENT": MANAGEMENT,
    "KVNODE_ROOT_KEY": "root",
}
"""Variables instead of flags, because 0.1.0 lacks these settings and ignores unknown variables."""
KEYS: Final = {"d": "7", "d/0": "a", "d/1": "b", "d/2": "c", "e/x/y": "käse", "root": "1"}
JWT_KEY: Final = Ed25519PrivateKey.from_private_bytes(bytes(32))
_PEM: Final = JWT_KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
_FLAGS: Final = (
    "--node-name=n", "--bootstrap-expect=1", "--bind=127.0.0.1", "--log-level=error",
    "--request-timeout-s=60", "--leader-wait-s=60",
)  # fmt: skip


class Kind(NamedTuple):
    """A kind of record: how to list, create and delete it. Test records contain ``web``."""

    listing: str
    create: str
    delete: str
    sample: dict[str, Any]
    id_field: str = "ID"


def _acl(name: str, plural: str, sample: dict[str, Any], id_field: str = "ID") -> Kind:
    return Kind(
        f"/v1/acl/{plural}", f"PUT /v1/acl/{name}", f"DELETE /v1/acl/{name}/%s", sample, id_field
    )


KINDS: Final = {
    "service": Kind(
        "/v1/agent/services", "PUT /v1/agent/service/register", "PUT /v1/agent/service/deregister/%s",
        {"Name": "web", "Port": 80, "Tags": ["http"], "Meta": {"a": "b"}},
    ),
    "check": Kind(
        "/v1/agent/checks", "PUT /v1/agent/check/register", "PUT /v1/agent/check/deregister/%s",
        {"Name": "web", "TTL": "24h", "Status": "passing", "ServiceID": "web"}, "CheckID",
    ),
    "catalog": Kind(
        "/v1/catalog/nodes", "PUT /v1/catalog/register", "PUT /v1/catalog/deregister",
        {"Node": "web", "Address": "127.0.0.7", "NodeMeta": {"a": "b"},
         "Service": {"Service": "web", "Port": 81, "Weights": {"Passing": 2, "Warning": 1}},
         "Check": {"Name": "up", "Status": "critical", "ServiceID": "web"}}, "Node",
    ),
    "session": Kind(
        "/v1/session/list", "PUT /v1/session/create", "PUT /v1/session/destroy/%s",
        {"Name": "web", "TTL": "24h", "LockDelay": "0s", "NodeChecks": []},
    ),
    "query": Kind(
        "/v1/query", "POST /v1/query", "DELETE /v1/query/%s", {"Name": "web", "Service": {"Service": "web"}}
    ),
}  # fmt: skip
ACL_KINDS: Final = {
    "policy": _acl("policy", "policies", {"Name": "web", "Rules": 'key_prefix "d" { policy = "read" }'}),
    "role": _acl("role", "roles", {"Name": "web", "Policies": [{"Name": "web"}]}),
    "token": _acl("token", "tokens", {"Description": "web", "Policies": [{"Name": "web"}]}, "AccessorID"),
    "auth-method": _acl(
        "auth-method", "auth-methods",
        {"Name": "web", "Type": "jwt",
         "Config": {"JWTValidationPubKeys": [_PEM.decode()], "JWTSupportedAlgs": ["EdDSA"]}}, "Name",
    ),
    "binding-rule": _acl(
        "binding-rule", "binding-rules", {"AuthMethod": "web", "BindType": "role", "BindName": "web"}
    ),
}  # fmt: skip


class Server:
    """A single-node cluster with one keep-alive connection. It runs until the observer exits."""

    def __init__(self, port: int, *, acls: bool = False) -> None:
        self._port = port
        self._headers = {"Host": "localhost"} | ({"X-Consul-Token": MANAGEMENT} if acls else {})
        self._stream: Any = None
        self.kinds = ACL_KINDS if acls else KINDS
        self.created: dict[str, Any] = {}
        """The response to the creation of each kind's sample record."""
        place = (f"--http-port={port}", f"--peer-port={port - 200}", f"--data-dir=data-{port}")
        environment = {**os.environ, "KVNODE_DNS_PORT": "-1", **(_SECURED if acls else {})}
        forks.start(["kvnode", "agent", *place, *_FLAGS], environment, ())
        block_until(lambda: fetch(f"http://127.0.0.1:{port}/health/ready"), "the node has started")
        block_until(self._is_ready, "the node is ready and in its catalog")

    def _is_ready(self) -> bool:
        try:
            probes = ("GET /health/ready", "GET /v1/operator/autopilot/health")
            is_healthy = all(self.send(probe)[0] == 200 for probe in probes)
            return is_healthy and bool(self.read("/v1/health/node/n"))
        except ConnectionError:  # a starting node may also reset a connection
            self.disconnect()
            return False

    def send(
        self, request: str, body: Any = b"", headers: Mapping[str, str] | None = None
    ) -> tuple[int, bytes]:
        """Send ``METHOD TARGET``, and return the status and the body. An endless stream is not read.

        ``http.client`` would use more CPU time than the node does.
        """
        if self._stream is None:
            with socket.create_connection(("127.0.0.1", self._port), HANG_S) as connection:
                self._stream = connection.makefile("rwb")
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        fields = {**self._headers, **(headers or {}), "Content-Length": len(content)}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self._stream.write(f"{request} HTTP/1.1\r\n{head}\r\n".encode() + content)
        self._stream.flush()
        if not (status_line := self._stream.readline()):
            raise ConnectionResetError(f"no response to {request}")
        status = int(status_line.split()[1])
        lines = iter(self._stream.readline, b"\r\n")
        received = dict(line.lower()[:-2].split(b": ", 1) for line in lines)
        response = self._stream.read(int(received.get(b"content-length", 0)))
        if request.startswith("GET /v1/snapshot") and b"transfer-encoding" in received:
            while size := int(self._stream.readline(), 16):
                response += self._stream.read(size + 2)[:-2]
        if b"content-length" not in received or received.get(b"connection") == b"close":
            self.disconnect()
        return status, response

    def disconnect(self) -> None:
        if self._stream is not None:
            with suppress(ConnectionError):
                self._stream.close()
            self._stream = None

    def read(self, target: str) -> Any:
        """Return the JSON at a target, or an empty list if the request fails."""
        status, body = self.send(f"GET {target}")
        return json.loads(body) if status == 200 else []

    def stored_keys(self) -> list[str]:
        """Return every key as ``key=value``, followed by its flags and its lock, if any."""
        return [
            f"{pair['Key']}={base64.b64decode(pair['Value'] or '').decode(errors='backslashreplace')}"
            + (f" (flags {pair['Flags']})" if pair["Flags"] else "")
            + (" (locked)" if pair.get("Session") else "")
            for pair in self.read("/v1/kv/?recurse")
        ]

    def records(self, name: str) -> list[Any]:
        """Return the records of a kind, except the built-in ones."""
        listed = self.read(self.kinds[name].listing)
        records = listed.values() if isinstance(listed, dict) else listed
        return [record for record in records if "web" in repr(record)]

    def id_of(self, name: str) -> str:
        """Return the ID of a kind's sample record."""
        return str(self.created.get(name, {}).get(self.kinds[name].id_field, "web"))

    def reset_keys(self, keys: Mapping[str, str] = KEYS) -> None:
        writes = [
            {"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value.encode()).decode()}}
            for key, value in keys.items()
        ]
        clear = {"KV": {"Verb": "delete-tree", "Key": ""}}
        assert self.send("PUT /v1/txn", [clear, *writes])[0] == 200

    def delete_records(self, name: str, records: list[Any]) -> None:
        kind = self.kinds[name]
        for record in records:
            record_id = record[kind.id_field]
            self.send(kind.delete.replace("%s", record_id), {kind.id_field: record_id})

    def create_sample(self, name: str) -> None:
        status, body = self.send(self.kinds[name].create, self.kinds[name].sample)
        self.created[name] = json.loads(body) if status == 200 and body[:1] == b"{" else {}

    def reset(self) -> None:
        """Restore the initial keys and records, whatever an earlier case has done."""
        self.disconnect()  # the node may have closed an idle connection
        self.reset_keys()
        self.send("PUT /v1/agent/maintenance?enable=false")
        for name in self.kinds:
            self.delete_records(name, self.records(name))
            self.create_sample(name)
