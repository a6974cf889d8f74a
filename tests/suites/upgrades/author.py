"""The data written to the volumes of a release. Add each new kind of record here."""

import json
from collections.abc import Container
from pathlib import Path
from typing import Any, Final

import aiohttp
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.support.processes import Cluster, Node
from tests.support.released_volumes import Exchange, send_exchange

LONG_LIMITS: Final = (
    "--idempotency-window-s=604800",
    "--node-failure-s=86400",
    "--session-ttl-min-s=1",
)
"""Long time limits, so that no data expires during a slow test."""
TEN_YEARS: Final = "87600h"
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
TEAM: Final = "44444444-4444-4444-8444-444444444444"
CLUSTER_HOST: Final = "kv.invalid"
HISTORY_ENTRIES: Final = 300
HISTORY_KEEP_S: Final = 3650 * 86_400
"""The highest limit, because values expire by the time of day, also on a frozen volume."""
FLAGS: Final = (
    *LONG_LIMITS,
    *ACL_FLAGS,
    f"--cluster-hosts={CLUSTER_HOST}",
    f"--history-entries-max={HISTORY_ENTRIES}",
    f"--history-keep-s={HISTORY_KEEP_S}",
    "--acl-protect-sessions",
)
_TEMPLATE: Final = "/v1/acl/templated-policy/name/team"
_RECORDS: Final = (
    *LISTS,
    "/v1/catalog/node/db-3",
    "/v1/health/node/db-4",
    *(f"/v1/health/checks/{service}" for service in ("shop", "shared", "taken")),
    "/v1/catalog/service/shared",
    "/quotas",
    "/limits",
    "/v1/session/creators",
)
ARCHIVED: Final = (
    *_RECORDS,
    "/v1/kv/?recurse",
    "/v1/kv/app/?recurse",
    "/kv/ttl/years?ttl",
    "/v1/session/list",
)
"""The reads whose responses a restored snapshot archive must reproduce."""
_HISTORIES: Final = (
    "tree/0007",
    "purged/one",
    "purged/tree/a",
    "restored",
    "app/by-tenant",
    "teams/shop/rare",
    "expired/old",
    "purged/former",
    "purged/moved",
)


class Author:
    """Writes one record of every kind that a volume can hold, and records the reads that return them."""

    def __init__(self, cluster: Cluster, node: Node) -> None:
        self._cluster = cluster
        self._node = node
        self.exchanges: list[Exchange] = []
        """The idempotent writes followed by all reads, each with its response."""
        self.synced_sizes: dict[Path, int] = {}
        """The part of each of the storage engine's log files that a power failure would leave."""

    async def write(self) -> None:
        """Write all records. The order matters, because the history and the log retain only recent ones."""
        await self._acls()
        await self._restore()
        await self._expired_value()
        await self._prepared_queries()
        await self._check_types()
        await self._large_delete()
        await self._queue_of_folders()
        await self._queue_of_keys()
        await self._retained_changes()
        for quota in ("app/?bytes=5000000", "locks/?keys=100&bytes=5000", "gone/?keys=9"):
            await self._send("PUT", f"/quotas/{quota}")
        await self._keys()
        await self._purges()
        await self._send("PUT", "/quotas/many/?keys=1")  # it is already exceeded
        await self._send("DELETE", "/quotas/gone/")
        sessions = await self._sessions()
        await self._conditional_destroys(sessions[0])
        await self._catalog_entries()
        await self._template_and_cluster_records()
        await self._shared_ids()
        await self._takeover()
        await self._remote_check()
        await self._client_limits()
        await self._idempotent_writes()
        await self._tenant_writes()
        for number in range(3):
            await self._send("PUT", f"/v1/event/fire/deploy-{number}", f"v{number}")
        autopilot = {
            "CleanupDeadServers": True,
            "LastContactThreshold": "3s",
            "MaxTrailingLogs": 99,
        }
        await self._send("PUT", "/v1/operator/autopilot/configuration", autopilot)
        await self._unflushed_writes(sessions)
        await self._read(sessions)
        await self._read_with_tokens()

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
        rule = {"AuthMethod": "ci", "BindType": "policy", "BindName": "builtin/global-read-only"}
        await self._send("PUT", "/v1/acl/binding-rule", rule)

    async def _restore(self) -> None:
        """Store the time of a backup, and restore it, so that all later indexes have an offset."""
        await self._send("PUT", "/v1/kv/restored", "in the backup")
        url, session = f"{self._node.url}/v1/snapshot", self._cluster.session
        async with session.get(url, raise_for_status=True) as response:
            archive = await response.read()
        await self._send("PUT", "/v1/kv/restored", "after the backup")
        async with session.put(f"{url}?acls=replace&bump-index=100000", data=archive) as response:
            assert response.status == 200, await response.text()

    async def _expired_value(self) -> None:
        """Let a replaced value expire under a short limit, and return to the long one."""
        await self._restart("--history-keep-s=1")
        for value in ("replaced", "current"):
            await self._send("PUT", "/v1/kv/expired/old", value)

        async def has_expired() -> bool:
            changes = await self._send("GET", "/v1/kv/expired/old?history")
            return changes[-1]["Entry"]["Value"] is None

        await self._cluster.until(has_expired, "the replaced value has expired")
        await self._restart()

    async def _restart(self, *flags: str) -> None:
        """Restart the running nodes with additional flags. The same node leads afterwards."""
        nodes = [node for node in self._cluster.nodes if node.is_running]
        for node in nodes:
            node.kill()
        for node in nodes:
            usual, node.flags = node.flags, [*node.flags, *flags]
            node.start()
            node.flags = usual
        await self._cluster.make_leader(self._node)
        await self._cluster.ready()

    async def _prepared_queries(self) -> None:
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

    async def _check_types(self) -> None:
        # No node runs the checks of an external node, so their status stays the same.
        definitions = {
            "grpc": {"GRPC": "127.0.0.1:1/db", "GRPCUseTLS": True},
            "h2ping": {"H2PING": "127.0.0.1:1", "H2PingUseTLS": True},
            "udp": {"UDP": "127.0.0.1:1"},
        }
        checks = [
            {"Name": name, "Definition": {**definition, "Interval": TEN_YEARS}}
            for name, definition in definitions.items()
        ]
        node = {"Node": "db-4", "Address": "192.0.2.10", "Checks": checks}
        await self._send("PUT", "/v1/catalog/register", node)
        alias = {"Name": "alias", "AliasNode": "db-3", "AliasService": "cache"}
        await self._send("PUT", "/v1/agent/check/register", alias)

    async def _large_delete(self) -> None:
        for first in range(0, TREE_KEYS, 100):
            keys = (f"tree/{number:04}" for number in range(first, first + 100))
            operations = [{"KV": {"Verb": "set", "Key": key, "Value": "dg=="}} for key in keys]
            await self._send("PUT", "/v1/txn", operations)
        assert await self._send("DELETE", "/v1/kv/tree/?recurse") is True

    async def _queue_of_folders(self) -> None:
        """Add a queue with a folder for each job, whose deletions leave the window."""
        await self._send("PUT", "/v1/kv/runs/settings/limit", "5")
        for number in range(20):
            await self._send("PUT", f"/v1/kv/runs/{number}/state", "to do")
            await self._send("DELETE", f"/v1/kv/runs/{number}/state")

    async def _queue_of_keys(self) -> None:
        """Add a queue, whose deletions leave the window."""
        for number in range(20):
            await self._send("PUT", f"/v1/kv/jobs/{number}", "to do")
            await self._send("DELETE", f"/v1/kv/jobs/{number}")

    async def _retained_changes(self) -> None:
        """Change a key twice, and push both changes out of the window with a busy key."""
        batch = [
            {"Key": f"teams/{team}/rare", "Index": 0, "Value": "YQ=="} for team in ("shop", "mail")
        ]
        await self._send("PUT", "/batch", batch)
        await self._send("PUT", "/v1/kv/teams/shop/rare", "edited")
        for number in range(2 * HISTORY_ENTRIES):
            await self._send("PUT", "/v1/kv/busy", str(number))

    async def _keys(self) -> None:
        send = self._send
        await send("PUT", "/v1/kv/app/greeting?flags=42", "hello")
        await send("PUT", "/v1/kv/app/greeting?flags=18446744073709551615", "good evening")
        await send("PUT", "/v1/kv/app/empty")
        await send("PUT", "/v1/kv/app/long", "0123456789abcdef" * 100)
        await send("PUT", "/v1/kv/app/m%C3%BCller%20%2F%20s%C3%B6hne", "käse\n")
        for number in range(20):
            await send("PUT", f"/v1/kv/many/{number:02}?flags={number}", f"value {number}")
        for number in range(0, 20, 3):
            await send("DELETE", f"/v1/kv/many/{number:02}")
        for key in ("gone/a", "gone/b/c"):
            await send("PUT", f"/v1/kv/{key}", "soon gone")
        await send("DELETE", "/v1/kv/gone/?recurse")
        await send("PUT", "/v1/kv/ttl/years?ttl=" + TEN_YEARS, "still here")
        # A copy gets its deadline from a later entry of the leader.
        await send("PUT", "/v1/kv/ttl/copy?copy=ttl/years")
        await send("PUT", "/v1/kv/ttl/moment?ttl=1s", "over soon")
        await send("PUT", "/v1/kv/count?add=40")
        await send("PUT", "/v1/kv/count?add=2")
        await send("PUT", "/v1/kv/copied/?copy=many/&recurse")
        await send("PUT", "/v1/kv/moved/?move=copied/&recurse")
        index = (await send("GET", "/v1/kv/app/empty"))[0]["ModifyIndex"]
        await send("PUT", f"/v1/kv/app/empty?cas={index}", "not any more")
        verbs = [
            {"KV": {"Verb": "set", "Key": "txn/a", "Value": "YQ==", "Flags": 7}},
            {"KV": {"Verb": "set", "Key": "txn/b", "Value": "Yg=="}},
            {"KV": {"Verb": "delete", "Key": "app/long"}},
        ]
        await send("PUT", "/v1/txn", verbs)

    async def _purges(self) -> None:
        for key in ("purged/one", "purged/tree/a", "purged/former"):
            for value in ("leaked", "rotated"):
                await self._send("PUT", f"/v1/kv/{key}", value)
        await self._send("DELETE", "/history/purged/one")
        await self._send("DELETE", "/history/purged/tree/?recurse")
        await self._send("PUT", "/v1/kv/purged/moved?move=purged/former")
        await self._send("PUT", "/v1/kv/purged/moved", "rotated again")
        report = await self._send("DELETE", "/history/purged/moved")
        assert report["Moved"] == ["purged/former"], report

    async def _sessions(self) -> list[str]:
        send = self._send
        bodies = (
            {"Name": "with TTL", "TTL": "86400s", "LockDelay": "20s"},
            {"Name": "for ever", "NodeChecks": [], "Behavior": "delete"},
            {"Name": "ended", "TTL": "86400s", "LockDelay": "60s"},
        )
        created = [(await send("PUT", "/v1/session/create", body))["ID"] for body in bodies]
        assert await send("PUT", f"/v1/kv/locks/ttl?acquire={created[0]}&flags=3", "first") is True
        assert await send("PUT", f"/v1/kv/locks/ever?acquire={created[1]}", "second") is True
        assert await send("PUT", f"/v1/kv/locks/free?acquire={created[0]}", "third") is True
        assert await send("PUT", f"/v1/kv/locks/free?release={created[0]}", "free") is True
        assert await send("PUT", f"/v1/kv/locks/delayed?acquire={created[2]}", "fourth") is True
        assert await send("PUT", f"/v1/session/destroy/{created[2]}") is True
        return created

    async def _conditional_destroys(self, holder: str) -> None:
        """Destroy a session that holds no key, and fail to destroy one that holds a key."""
        idle = (await self._send("PUT", "/v1/session/create", {"TTL": "86400s"}))["ID"]
        assert await self._send("PUT", f"/v1/session/destroy/{idle}?if-no-keys") is True
        assert await self._send("PUT", f"/v1/session/destroy/{holder}?if-no-keys") is False

    async def _catalog_entries(self) -> None:
        send = self._send
        check = {"TTL": "86400s", "Status": "passing", "Notes": "a report a day"}
        meta = {"team": "x"}
        web = {"Name": "web", "ID": "web-1", "Port": 80, "Tags": ["prod"], "Meta": meta}
        await send("PUT", "/v1/agent/service/register", {**web, "Check": check})
        await send("PUT", "/v1/agent/check/warn/service:web-1?note=slow")
        database = {
            "Node": "db-1",
            "Address": "192.0.2.7",
            "NodeMeta": {"rack": "3"},
            "Service": {"ID": "pg", "Service": "postgres", "Port": 5432, "Tags": ["primary"]},
            "Checks": [{"CheckID": "pg:up", "Name": "up", "Status": "critical", "ServiceID": "pg"}],
        }
        await send("PUT", "/v1/catalog/register", database)
        gone = {"Node": "db-2", "Address": "192.0.2.8", "Service": {"Service": "postgres"}}
        await send("PUT", "/v1/catalog/register", gone)
        await send("PUT", "/v1/catalog/deregister", {"Node": "db-2"})
        await send("PUT", "/v1/agent/service/maintenance/web-1?enable=true&reason=paint")

    async def _template_and_cluster_records(self) -> None:
        rules = 'key_prefix "teams/{{.Name}}/" { policy = "write" }'
        await self._send("PUT", _TEMPLATE, {"Template": rules})
        link = {"TemplateName": "team", "TemplateVariables": {"Name": "shop"}}
        await self._send("PUT", "/v1/acl/token", {"SecretID": TEAM, "TemplatedPolicies": [link]})
        check = {"TTL": "86400s", "Status": "passing"}
        for path, body in (
            ("agent/service/register", {"Name": "shop", "Address": "192.0.2.20", "Check": check}),
            ("session/create", {"Name": "of the cluster", "TTL": "86400s"}),
        ):
            async with self._cluster.session.put(
                f"{self._node.url}/v1/{path}", json=body, headers={"Host": CLUSTER_HOST}
            ) as response:
                assert response.status == 200, await response.text()

    async def _shared_ids(self) -> None:
        """Add a binding rule with a pattern, IDs that two clients share, and a protected session."""
        rule = {
            "AuthMethod": "ci",
            "BindType": "templated-policy",
            "BindName": "team",
            "BindVars": {"Name": "${value.team}"},
            "BindPattern": "team-(.+)",
        }
        await self._send("PUT", "/v1/acl/binding-rule", rule)
        check = {"Name": "heartbeat", "TTL": "86400s", "Status": "passing"}
        for address in ("127.0.0.2", "127.0.0.3"):
            for fields in (
                {"ID": "displaced"},
                {"ID": "vacant"},
                {"ID": "earlier", "Check": check},
                {"ID": address, "Check": check | {"CheckID": "shared"}},
            ):
                service = {"Name": "shared", "Address": address, **fields}
                await self._put_from(address, "agent/service/register", service)
        await self._put_from(address, "agent/service/deregister/vacant")
        await self._put_from(address, "agent/check/register", check)
        session = await self._put_from(address, "session/create", {"TTL": "86400s"})
        await self._send("PUT", f"/v1/kv/teams/shop/lock?acquire={session['ID']}", token=TEAM)

    async def _takeover(self) -> None:
        """Let a client take over the ID of a failed instance."""
        service = {"Name": "taken", "Check": {"TTL": "86400s"}}
        register = "agent/service/register"
        await self._put_from("127.0.0.2", register, service | {"Address": "127.0.0.2"})
        async with self._cluster.session.put(
            f"{self._node.url}/v1/agent/check/fail/service:taken?note=broken",
            headers={"Host": CLUSTER_HOST},
        ) as response:
            assert response.status == 200, await response.text()
        await self._put_from("127.0.0.3", register, service | {"Address": "127.0.0.3"})

    async def _remote_check(self) -> None:
        """Register a check as a caller behind a proxy does.

        Its first probe is at a random time within the interval, so its status stays the same.
        """
        async with self._cluster.session.put(
            f"{self._node.url}/v1/agent/check/register",
            json={"Name": "remote", "TCP": "ip6-localhost:1", "Interval": TEN_YEARS},
            headers={"X-Forwarded-For": "192.0.2.10"},
        ) as response:
            assert response.status == 200, await response.text()

    async def _client_limits(self) -> None:
        token = await self._send("PUT", "/v1/acl/token", {"Description": "limited"})
        for client in (token["AccessorID"], "192.0.2.7", "192.0.2.8"):
            await self._send("PUT", f"/limits/{client}?rate=2.5")
        await self._send("DELETE", "/limits/192.0.2.8")

    async def _idempotent_writes(self) -> None:
        """Send writes with an idempotency key, which must get the same response on every replay."""
        await self._send("PUT", "/v1/kv/visits?add=5", key="once-1")
        await self._send("PUT", "/v1/kv/once?flags=5", "first", key="once-2")
        await self._send("PUT", "/v1/kv/once?cas=0", "second", key="once-3")
        operations = [{"KV": {"Verb": "set", "Key": "once/txn", "Value": "YQ=="}}]
        await self._send("PUT", "/v1/txn", operations, key="once-4")

    async def _tenant_writes(self) -> None:
        """Add a second caller of the same idempotency key, and a transaction with a hidden key."""
        await self._send("PUT", "/v1/kv/app/by-tenant?add=1", key="once-1", token=TENANT)
        operations = [
            {"KV": {"Verb": "set", "Key": "app/txn", "Value": "YQ=="}},
            {"KV": {"Verb": "get-tree", "Key": "app/"}},
        ]
        await self._send("PUT", "/v1/txn", operations, token=TENANT)

    async def _unflushed_writes(self, sessions: list[str]) -> None:
        """Write after the flush that follows a purge, so that a power failure leaves entries to replay."""

        async def is_flushed() -> bool:
            return bool(self._node.events("purge_compacted"))

        await self._cluster.until(is_flushed, "the purge has flushed the store")
        journals = self._node.data.glob("state/*/*.log")
        self.synced_sizes = {journal: journal.stat().st_size for journal in journals}
        await self._send("PUT", "/quotas/late/?keys=5")
        for number in range(3):
            await self._send("PUT", f"/v1/kv/late/{number}?acquire={sessions[0]}", "replayed")

    async def _read(self, sessions: list[str]) -> None:
        """Wait for the short TTL to expire, then record reads of all the data."""

        async def over() -> bool:
            return await self._cluster.get(self._node, "ttl/moment") is None

        await self._cluster.until(over, "the key has expired")
        index = (await self._send("GET", "/v1/kv/app/greeting"))[0]["CreateIndex"]
        targets = [
            "/v1/kv/?recurse",
            "/v1/kv/?recurse&ttl",
            "/v1/kv/?keys&separator=/",
            "/v1/kv/app/greeting?raw",
            f"/v1/kv/app/greeting?as_of={index}",
            *(f"/v1/kv/{key}?history" for key in ("app/greeting", "app/long", "ttl/moment")),
            *(f"/v1/kv/{key}?history" for key in ("gone/b/c", "locks/delayed", "moved/02")),
            "/v1/kv/gone/?recurse",
            "/v1/kv/many/?keys",
            "/kv/ttl/years?ttl",
            "/kv/app/greeting",
            "/v1/session/list",
            *(f"/v1/session/info/{session}" for session in sessions),
            "/v1/catalog/nodes",
            "/v1/catalog/services",
            *(f"/v1/catalog/service/{name}" for name in ("web", "postgres")),
            *(f"/v1/health/service/{name}" for name in ("web", "postgres")),
            "/v1/health/state/any",
            "/v1/catalog/node/db-1",
            "/v1/agent/services",
            "/v1/agent/checks",
            "/v1/event/list",
            "/v1/operator/autopilot/configuration",
            *_RECORDS,
            *(f"/v1/kv/{key}?history" for key in _HISTORIES),
            "/v1/kv/tree/?keys",
            "/v1/health/node/_cluster",
            _TEMPLATE,
            "/v1/changes?limit=0",
        ]
        for target in targets:
            await self._record(target)

    async def _read_with_tokens(self) -> None:
        for target in ("/v1/kv/app/?recurse", "/v1/acl/token/self", "/v1/query/primary/execute"):
            await self._record(target, TENANT, {200})
        for target in ("/v1/kv/app/empty", "/v1/kv/count", "/v1/acl/tokens"):
            await self._record(target, TENANT, {403})
        await self._record("/v1/kv/teams/?recurse", token=TEAM)

    async def _send(
        self, method: str, target: str, sent: Any = "", *, key: str = "", token: str = ""
    ) -> Any:
        text = sent if isinstance(sent, str) else json.dumps(sent)
        question = Exchange(
            method, target, sent=text, idempotency_key=key, node=self._node.name, token=token
        )
        responded = await send_exchange(self._cluster, question)
        assert responded.status == 200, responded
        if key:
            self.exchanges.append(responded)
        return responded.body

    async def _put_from(self, address: str, path: str, body: Any = None) -> Any:
        """Send a request to the cluster's address from a client's IP address."""
        connector = aiohttp.TCPConnector(local_addr=(address, 0))
        headers = {**self._cluster.session.headers, "Host": CLUSTER_HOST}
        async with (
            aiohttp.ClientSession(connector=connector, headers=headers) as session,
            session.put(f"{self._node.url}/v1/{path}", json=body) as response,
        ):
            assert response.status == 200, await response.text()
            return await response.json(content_type=None)

    async def _record(
        self, target: str, token: str = "", statuses: Container[int] = (200, 404)
    ) -> None:
        """Send a GET request and keep its response."""
        request = Exchange("GET", target, node=self._node.name, token=token)
        exchange = await send_exchange(self._cluster, request)
        assert exchange.status in statuses, exchange
        self.exchanges.append(exchange)
