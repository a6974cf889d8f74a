"""The checks for both generated clients. They run in a process that can import the generated code."""

import base64
import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple, Protocol

KEY = "app/db/primary host"
VALUE = bytes(range(256))
NOT_READ = {"watch", "agentMonitor", "root"}
"""Two streams without an end, and a redirect."""


class Result(NamedTuple):
    status: int
    body: Any
    headers: Any


class Client(Protocol):
    """Hides the calling conventions of a generator, but not its parsed results."""

    models: Any

    def __call__(self, tag: str, operation: str, *path: str, **options: Any) -> Result: ...


def check_keys(call: Client) -> None:
    assert call("kv", "kv_put", KEY, body=VALUE).body is True
    (entry,) = call("kv", "kv_get", KEY).body
    assert (entry.key, base64.b64decode(entry.value)) == (KEY, VALUE)
    assert call("plain", "plain_get", KEY).body == VALUE
    assert [each.key for each in call("kv", "kv_get", "app/db/", recurse=True).body] == [KEY]
    assert json.loads(call("plain", "plain_get", "app/db/", keys=True).body) == [KEY]
    assert int(call("plain", "plain_put", "app/count", add=5, body=b"").body) == 5
    assert call("kv", "kv_get", "app/missing").status == 404

    assert call("kv", "kv_put", KEY, cas=entry.modify_index, body=b"won").body is True
    assert call("kv", "kv_put", KEY, cas=entry.modify_index, body=b"lost").body is False
    assert call("plain", "plain_get", KEY).body == b"won"


def check_watch(call: Client) -> None:
    index = call("kv", "kv_get", KEY).headers["X-Consul-Index"]
    with ThreadPoolExecutor() as pool:
        watch = pool.submit(call, "kv", "kv_get", KEY, index=index, wait="1m")
        while not re.search(r"(?m)^kvnode_\w*blocking_queries 1", call("node", "metrics").body):
            assert not watch.done(), watch.result()
        call("kv", "kv_put", KEY, body=b"changed")
    assert base64.b64decode(watch.result().body[0].value) == b"changed"
    assert int(watch.result().headers["X-Consul-Index"]) > int(index)


def check_lock(call: Client) -> None:
    request = call.models.SessionRequest(ttl="10m", lock_delay="0s")
    first = call("session", "session_create", body=request).body.id
    second = call("session", "session_create").body.id
    assert call("session", "session_renew", first).body[0].ttl == "10m"
    assert call("kv", "kv_put", "app/lock", acquire=first, body=b"").body is True
    assert call("kv", "kv_put", "app/lock", acquire=second, body=b"").body is False
    assert call("kv", "kv_get", "app/lock").body[0].session == first
    assert call("kv", "kv_put", "app/lock", release=first, body=b"").body is True
    assert call("kv", "kv_put", "app/lock", acquire=second, body=b"").body is True


def check_transaction(call: Client) -> None:
    operation = call.models.TxnOperation.from_dict(
        {"KV": {"Verb": "set", "Key": "app/t", "Value": "eA=="}}
    )
    assert call("txn", "txn", body=[operation]).body.results[0].kv.key == "app/t"
    assert call("plain", "plain_get", "app/t").body == b"x"


def check_every_read(call: Client) -> None:
    """Create objects that are all named "web", and parse the response of each GET."""
    for tag, operation, model, fields in (
        (
            "agent",
            "agent_service_register",
            "ServiceRegistration",
            {"Check": {"TTL": "1h", "Status": "passing"}},
        ),
        ("query", "query_create", "PreparedQuery", {"Service": {"Service": "web"}}),
        ("acl", "acl_create_policy", "AclPolicy", {}),
        ("acl", "acl_create_role", "AclRole", {}),
    ):
        body = getattr(call.models, model).from_dict({"Name": "web", **fields})
        assert call(tag, operation, body=body).status == 200, operation
    assert call("event", "event_fire", "web", body=VALUE).body.name == "web"
    (node,) = call("catalog", "catalog_nodes").body
    arguments = {"key": KEY, "prefix": "app/", "node": node.node, "state": "any"}
    parsed = 0
    for path, methods in json.loads(Path("openapi.json").read_text())["paths"].items():
        if "get" not in methods or methods["get"]["operationId"] in NOT_READ:
            continue
        operation = re.sub("[A-Z]", r"_\g<0>", methods["get"]["operationId"]).lower()
        values = [arguments.get(name, "web") for name in re.findall(r"\{(\w+)\}", path)]
        result = call(methods["get"]["tags"][0], operation, *values)
        if result.status == 200:
            assert result.body is not None, operation
            parsed += 1
    assert parsed >= 65, parsed


def run(with_token: Client, anonymous: Client) -> None:
    assert anonymous("status", "status_leader").status == 200
    assert anonymous("kv", "kv_put", KEY, body=b"denied").status == 403
    for check in (check_keys, check_watch, check_lock, check_transaction, check_every_read):
        check(with_token)
