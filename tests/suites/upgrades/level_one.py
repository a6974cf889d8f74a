"""The records that version 0.2.0 added to a volume: ACLs, prepared queries and a precomputed delete."""

from __future__ import annotations

from typing import Final

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.released_volumes import FLAGS, TEN_YEARS, Author

MANAGEMENT: Final = "00000000-0000-4000-8000-00000000000a"
TENANT: Final = "00000000-0000-4000-8000-00000000000b"
ACL_FLAGS: Final = (
    "--acl-enabled",
    "--acl-default-policy=deny",
    f"--acl-initial-management={MANAGEMENT}",
    f"--acl-default-token={MANAGEMENT}",
)
"""Anonymous requests get the management token, so that clients without tokens work unchanged."""
TENANT_RULES: Final = """
key_prefix "app/" { policy = "write" }
key "app/empty" { policy = "deny" }
node_prefix "" { policy = "read" }
query "primary" { policy = "read" }
"""
TREE_KEYS: Final = 1500
"""Above ``ReplicaSettings.precompute_keys_min``, so that the tree's deletion is precomputed."""
LISTS: Final = (
    *(
        f"/v1/acl/{kind}"
        for kind in ("policies", "roles", "tokens", "auth-methods", "binding-rules")
    ),
    "/v1/acl/policy/name/tenant",
    "/v1/acl/auth-method/ci",
    "/v1/query",
)


class LevelOneAuthor(Author):
    """Writes one record of every kind that a volume of 0.2.0 can hold."""

    flags = (*FLAGS, *ACL_FLAGS)
    archived = (*Author.archived, *LISTS, "/v1/kv/app/?recurse", "/v1/catalog/node/db-3")

    async def write(self) -> None:
        await self._acls()
        await self._catalog()
        await self._large_delete()
        await super().write()
        for target in (*LISTS, "/v1/catalog/node/db-3", "/v1/kv/tree/?keys"):
            await self._record(target)
        await self._record("/v1/kv/tree/0007?history")
        for target in ("/v1/kv/app/?recurse", "/v1/acl/token/self", "/v1/query/primary/execute"):
            await self._record(target, TENANT, {200})
        for target in ("/v1/kv/app/empty", "/v1/kv/count", "/v1/acl/tokens"):
            await self._record(target, TENANT, {403})

    async def _acls(self) -> None:
        send = self._send
        await send("PUT", "/v1/acl/policy", {"Name": "tenant", "Rules": TENANT_RULES})
        role = {
            "Name": "team",
            "Policies": [{"Name": "tenant"}],
            "ServiceIdentities": [{"ServiceName": "postgres"}],
        }
        await send("PUT", "/v1/acl/role", role)
        token = {
            "SecretID": TENANT,
            "Roles": [{"Name": "team"}],
            "NodeIdentities": [{"NodeName": "db-1", "Datacenter": "dc1"}],
            "TemplatedPolicies": [{"TemplateName": "builtin/dns"}],
        }
        await send("PUT", "/v1/acl/token", token)
        deleted = await send("PUT", "/v1/acl/token", {"Description": "deleted"})
        await send("DELETE", f"/v1/acl/token/{deleted['AccessorID']}")
        public_key = ec.generate_private_key(ec.SECP256R1()).public_key()
        pem = public_key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        config = {"JWTValidationPubKeys": [pem], "ClaimMappings": {"team": "team"}}
        method = {"Name": "ci", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config}
        await send("PUT", "/v1/acl/auth-method", method)
        rule = {
            "AuthMethod": "ci",
            "Selector": 'value.team == "red"',
            "BindType": "role",
            "BindName": "team",
        }
        await send("PUT", "/v1/acl/binding-rule", rule)

    async def _catalog(self) -> None:
        send = self._send
        primary = {"Name": "primary", "Service": {"Service": "cache", "Tags": ["primary"]}}
        await send("PUT", "/v1/txn", [
            {"Node": {"Verb": "set", "Node": {"Node": "db-3", "Address": "192.0.2.9"}}},
            {"Service": {"Verb": "set", "Node": "db-3",
                         "Service": {"ID": "cache", "Service": "cache", "Port": 6379, "Tags": ["primary"]}}},
            {"Check": {"Verb": "set", "Check": {
                "Node": "db-3", "CheckID": "cache:up", "Name": "up", "Status": "passing",
                "ServiceID": "cache",
                "Definition": {"TCP": "192.0.2.9:6379", "TCPUseTLS": True, "Interval": TEN_YEARS}}}},
        ])  # fmt: skip
        await send("POST", "/v1/query", primary)
        template = {
            "Name": "any-",
            "Template": {"Type": "name_prefix_match", "Regexp": "^any-(.+)$"},
            "Service": {"Service": "${match(1)}"},
        }
        await send("POST", "/v1/query", template)

    async def _large_delete(self) -> None:
        for first in range(0, TREE_KEYS, 100):
            keys = (f"tree/{number:04}" for number in range(first, first + 100))
            operations = [{"KV": {"Verb": "set", "Key": key, "Value": "dg=="}} for key in keys]
            await self._send("PUT", "/v1/txn", operations)
        assert await self._send("DELETE", "/v1/kv/tree/?recurse") is True
