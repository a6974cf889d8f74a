"""Random requests to the catalog and the agent, and the comparison of their responses with Consul's."""

import json
import random
import re
from collections.abc import Iterator
from typing import Any

from tests.suites.conformance.comparison import COMPARED, INDEX, Side
from tests.support.http.wire import Response, Wire

NODES = ["n1", "n2", "n-3"]
SERVICES = ["web", "Web", "db"]
CHECKS = ["c1", "C2", "service:web"]
UUIDS = ["", "", "40e4a748-2192-161a-0510-9bf59fe950b5", "50e4a748-2192-161a-0510-9bf59fe950b5"]
UUID = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
ADDRESS = re.compile(rb'"(Address|lan|lan_ipv4|wan|wan_ipv4)":"(127\.0\.0\.1|10\.0\.0\.1)"')


class CatalogSide(Side):
    """One of the compared systems, without the data that identifies its server."""

    async def request(self, method: str, target: str, body: bytes) -> tuple[Response, object]:
        response = await self.wire(method, target, body)
        headers = {n: v for n, v in response.headers.items() if n in COMPARED}
        text = response.body
        if response.status == 200 and headers.get("content-type") == "application/json":
            document = without_servers(response.json)
            if "passing" in target and isinstance(document, list):
                # Consul replaces a failing instance by the last one, which changes the order.
                document.sort(key=lambda item: json.dumps(item.get("Service")))
            text = json.dumps(document, separators=(",", ":")).encode()
            text = INDEX.sub(lambda match: b"%b %d" % (match[1], self.rename(int(match[2]))), text)
        if response.status >= 400:  # Consul reports index 1 and no known leader
            headers = {n: v for n, v in headers.items() if not n.startswith("x-consul-")}
        # Consul's index stays behind when a node is removed or its metadata changes, so that a blocking
        # query misses the change. The checks of a service also follow its instances here.
        is_missing = text in (b"null", b'{"Node":null,"Services":null}')
        if is_missing or target.startswith(
            ("/v1/health/state/critical?node-meta", "/v1/health/checks/")
        ):
            headers.pop("x-consul-index", None)
        if "x-consul-index" in headers:
            headers["x-consul-index"] = str(self.rename(int(headers["x-consul-index"])))
        return response, (response.status, headers, text)


def without_servers(document: Any) -> Any:
    """Remove the server's own entries, which differ between the systems, and sort unordered lists."""
    if isinstance(document, list):
        return [
            without_servers(item)
            for item in document
            if not (isinstance(item, dict) and is_server(item))
        ]
    if isinstance(document, dict):
        for item in document.values():
            if isinstance(item, dict) and "Weights" in item:
                item.pop("Datacenter", None)  # since Consul 1.9
            if isinstance(item, dict) and "CheckID" in item:
                # Consul's agent keeps the original values, while kvnode reports the service's current
                # ones.
                item.pop("ServiceTags", None)
                item.pop("ServiceName", None)
            if isinstance(item, dict) and "EnableTagOverride" in item:
                item.pop("Datacenter", None)  # only newer Consul versions have it
                if item["EnableTagOverride"] and "Node" not in document:
                    # Consul's agent copies them from the catalog asynchronously.
                    item.pop("Tags", None)
        if all(isinstance(value, list) for value in document.values()) and "Checks" not in document:
            return {name: sorted(tags) for name, tags in document.items()}  # catalog/services
        return document
    return document


def is_server(item: dict[str, Any]) -> bool:
    node = item["Node"]["Node"] if isinstance(item.get("Node"), dict) else item.get("Node")
    return node == "kvnode-0" and not item.get("CheckID", "x").startswith("c")


def wanted_difference(target: str, body: str, theirs: Response, mine: Response) -> bool:
    """Whether a difference is intentional.

    The generators avoid these cases, which also differ:

    - A service ID is reused for another service. Consul advances only the new service's index, so a
      blocking query on the old one never learns that it lost an instance.
    - An identical check is registered again. Consul 1.8.7 keeps the check but advances the checks index.
    - An empty list of tags is replaced by no tags, which Consul counts as a change.
    - A node's ID is registered with its name in another case. Consul then loses the node's registrations.
    """
    if theirs.status == mine.status == 500 and b"primary index" in theirs.body:
        return True  # a service or check without a name, for which kvnode has a clearer message
    return theirs.status == mine.status == 400 and b"decode failed" in theirs.body


def node_members(rng: random.Random) -> dict[str, Any]:
    members: dict[str, Any] = {"Node": rng.choice(NODES), "Address": "10.1.1.1"}
    if rng.random() < 0.3:
        members["ID"] = rng.choice(UUIDS)
    if rng.random() < 0.3:
        members["NodeMeta"] = {"a": rng.choice("bc")}
    if rng.random() < 0.2:
        members["TaggedAddresses"] = {"lan": "10.1.1.2", "wan": "10.1.1.3"}
    if rng.random() < 0.3:
        members["SkipNodeUpdate"] = True
    if rng.random() < 0.05:
        del members[rng.choice(["Node", "Address"])]
    return members


def service_members(rng: random.Random) -> dict[str, Any]:
    # Each ID always denotes the same service; see ``wanted_difference``.
    service = rng.choice(SERVICES)
    ids = {"web": ["", "web-1"], "Web": ["web", "web-1"], "db": ["", "x/y"]}
    members: dict[str, Any] = {"Service": service, "ID": rng.choice(ids[service])}
    if rng.random() < 0.5:
        members["Tags"] = rng.sample(["a", "B", "c"], rng.randint(1, 3))
    if rng.random() < 0.5:
        members["Port"] = rng.choice([0, 80])
    if rng.random() < 0.3:
        members["Meta"] = {"k": "v", "a": "<&>"}
    if rng.random() < 0.2:
        members["Address"] = rng.choice(["10.1.1.9", "0.0.0.0", "::", "host"])
    if rng.random() < 0.2:
        members["Weights"] = {"Passing": 3, "Warning": 2}
    if rng.random() < 0.2:
        members["EnableTagOverride"] = True
    if rng.random() < 0.2:
        members["TaggedAddresses"] = {"lan": {"Address": "h", "Port": 1}}
    if rng.random() < 0.05:
        members["Service"] = ""
    return members


def check_members(rng: random.Random) -> dict[str, Any]:
    members: dict[str, Any] = {"CheckID": rng.choice(CHECKS)}
    if rng.random() < 0.7:
        members["Name"] = rng.choice(["", "n", "ç"])
    if rng.random() < 0.8:
        members["Status"] = rng.choice(["passing", "warning", "critical", "odd", ""])
    members["Output"] = f"o{rng.random()}"
    if rng.random() < 0.3:
        members["Notes"] = "n"
    if rng.random() < 0.5:
        members["ServiceID"] = rng.choice(["web", "web-1", "db", "x/y", "none"])
    if rng.random() < 0.2:
        members["Definition"] = {
            "HTTP": "http://h/", "Interval": "5s", "Timeout": "1s", "Method": "PUT", "Body": "b",
            "Header": {"X": ["1", "2"]}, "TLSSkipVerify": True,
            "DeregisterCriticalServiceAfter": "1m30s",
        }  # fmt: skip
    if rng.random() < 0.1:
        members["Definition"] = {"TCP": "h:1", "Interval": "500ms"}
    return members


READS = [
    "/v1/catalog/nodes?filter=Node+==+n1", "/v1/catalog/nodes?filter=Meta.a+!=+b",
    "/v1/catalog/nodes?filter=Meta+is+empty+or+a+in+Meta",
    "/v1/catalog/service/web?filter=a+in+ServiceTags",
    "/v1/health/service/web?filter=Service.Meta.k+==+v+and+not+Service.Port+==+80",
    "/v1/health/service/db?filter=Node.Node+!=+n2",
    "/v1/health/service/web?filter=Checks.Status+==+passing",
    "/v1/health/state/any?filter=Status+!=+passing", "/v1/health/node/n1?filter=ServiceTags+is+empty",
    "/v1/catalog/node/n1?filter=Service+==+web", "/v1/catalog/service/web?filter=ServiceMeta+is+not+empty",
    "/v1/catalog/nodes", "/v1/catalog/nodes?node-meta=a:b", "/v1/catalog/services",
    "/v1/catalog/services?node-meta=a:c", "/v1/catalog/node/n1", "/v1/catalog/node/n2",
    "/v1/catalog/node/N1", "/v1/catalog/service/web", "/v1/catalog/service/WEB",
    "/v1/catalog/service/db?tag=a", "/v1/catalog/service/web?tag=a&tag=b",
    "/v1/catalog/service/web?node-meta=a:b", "/v1/catalog/service/none",
    "/v1/catalog/node-services/n1", "/v1/catalog/connect/web",
    "/v1/health/node/n1", "/v1/health/node/none", "/v1/health/checks/web", "/v1/health/checks/db",
    "/v1/health/checks/web?node-meta=a:b", "/v1/health/state/any", "/v1/health/state/passing",
    "/v1/health/state/critical?node-meta=a:c", "/v1/health/state/odd", "/v1/health/service/web",
    "/v1/health/service/web?passing", "/v1/health/service/web?passing=0",
    "/v1/health/service/web?passing=x", "/v1/health/service/db?tag=a&passing=true",
    "/v1/health/service/web?pretty", "/v1/health/service/none", "/v1/health/connect/db",
    "/v1/catalog/nodes?near=_agent", "/v1/catalog/service/", "/v1/health/node/",
    "/v1/health/state/", "/v1/health/checks/", "/v1/health/service/", "/v1/catalog/node/",
    "/v1/catalog/nodes?dc=x", "/v1/catalog/nodes?stale", "/v1/catalog/nodes?stale&consistent",
    "/v1/health/service/web?index=1", "/v1/catalog/nodes?wait=1", "/v1/catalog/datacenters",
]  # fmt: skip


def catalog_requests(seed: int, count: int) -> Iterator[tuple[str, str, str]]:
    """Generate random registrations, deregistrations and reads, most of them valid."""
    rng = random.Random(seed)
    for _ in range(count):
        match rng.choices(["register", "deregister", "bad"], [8, 3, 1])[0]:
            case "register":
                members = node_members(rng)
                if rng.random() < 0.6:
                    members["Service"] = service_members(rng)
                if rng.random() < 0.5:
                    members["Check"] = check_members(rng)
                if rng.random() < 0.2:
                    members["Checks"] = [check_members(rng) for _ in range(2)]
                yield "PUT", "/v1/catalog/register", json.dumps(members)
            case "deregister":
                members = {"Node": rng.choice(NODES)}
                if rng.random() < 0.4:
                    members["ServiceID"] = rng.choice(["web", "web-1", "db", "x/y", "none"])
                elif rng.random() < 0.7:
                    members["CheckID"] = rng.choice([*CHECKS, "none"])
                yield "PUT", "/v1/catalog/deregister", json.dumps(members)
            case _:
                path = rng.choice(["register", "deregister"])
                body = rng.choice(["", "x", "[]", "{}", '{"Node":1}', '{"Node":"n1","Address":2}'])
                yield "PUT", f"/v1/catalog/{path}", body
        for target in rng.sample(READS, 3):
            yield "GET", target, ""


def txn_requests(seed: int, count: int) -> Iterator[tuple[str, str, str]]:
    """Generate random transactions on nodes, services, checks and keys."""
    rng = random.Random(seed)
    verbs = ["set", "set", "set", "cas", "get", "get", "delete", "delete-cas", "odd"]
    for _ in range(count):
        items = []
        for _ in range(rng.randint(1, 4)):
            verb, node = rng.choice(verbs), rng.choice([*NODES, "none"])
            match rng.choice(["Node", "Service", "Check", "KV"]):
                case "Node":
                    members = node_members(rng)
                    members.pop("SkipNodeUpdate", None)
                    members["Meta"] = members.pop("NodeMeta", None)
                    items.append({"Node": {"Verb": verb, "Node": members}})
                case "Service":
                    members = service_members(rng)
                    members.pop("TaggedAddresses", None)  # Consul 1.8 drops them
                    members["ID"] = members["ID"] or members["Service"] or "web"
                    items.append({"Service": {"Verb": verb, "Node": node, "Service": members}})
                case "Check":
                    check = check_members(rng) | {"Node": node}
                    if verb == "cas":  # Consul drops the error and reports success
                        verb = "set"
                    items.append({"Check": {"Verb": verb, "Check": check}})
                case _:
                    members = {"Verb": verb, "Key": rng.choice("ab"), "Value": "MQ=="}
                    items.append({"KV": members})
        yield "PUT", "/v1/txn", json.dumps(items)
        for target in rng.sample(READS, 2):
            yield "GET", target, ""


def agent_check(rng: random.Random) -> dict[str, Any]:
    members: dict[str, Any] = {"TTL": rng.choice(["1h", "1h", "60m0s", "0s", "x"])}
    if rng.random() < 0.4:
        members["Name"] = rng.choice(["n", "ç"])
    if rng.random() < 0.4:
        members["Status"] = rng.choice(["passing", "warning", "critical", "odd"])
    if rng.random() < 0.3:
        members["notes"] = "n"
    if rng.random() < 0.1:
        members |= {"HTTP": "http://127.0.0.1:1/"}
    if rng.random() < 0.1:
        members = {"tcp": "127.0.0.1:1", "Interval": "1h"}
    return members


def agent_requests(seed: int, count: int) -> Iterator[tuple[str, str, str]]:
    """Generate random requests that a service would send to its agent."""
    rng = random.Random(seed)
    checks = [*CHECKS, "service:db", "service:web-1", "service:x/y", "service:web-1:1", "none"]
    for _ in range(count):
        match rng.choices(["service", "check", "report", "drop", "maintenance"], [4, 2, 5, 2, 2])[
            0
        ]:
            case "service":
                members = service_members(rng)
                members["Name"] = members.pop("Service")
                for old, new in (("EnableTagOverride", "enable_tag_override"),
                                 ("TaggedAddresses", "tagged_addresses")):  # fmt: skip
                    if old in members and rng.random() < 0.5:
                        members[new] = members.pop(old)
                if rng.random() < 0.4:
                    members["Check"] = agent_check(rng)
                    members["Check"]["CheckID"] = rng.choice(CHECKS)
                if rng.random() < 0.2:
                    members["checks"] = [agent_check(rng) for _ in range(2)]
                flag = rng.choice(["", "", "?replace-existing-checks=true"])
                yield "PUT", f"/v1/agent/service/register{flag}", json.dumps(members)
            case "check":
                members = agent_check(rng)
                if rng.random() < 0.4:
                    members[rng.choice(["ID", "id"])] = rng.choice(CHECKS)
                if rng.random() < 0.3:
                    members["ServiceID"] = rng.choice(["web-1", "none"])
                yield "PUT", "/v1/agent/check/register", json.dumps(members)
            case "report":
                check = rng.choice(checks)
                report = rng.choice(["pass", "warn", "fail"])
                note = rng.choice(["", "?note=hello", "?note=%3C%26"])
                yield "PUT", f"/v1/agent/check/{report}/{check}{note}", ""
                status = rng.choice(["passing", "warning", "critical", "odd", ""])
                body = json.dumps({"Status": status, "Output": "o"})
                yield "PUT", f"/v1/agent/check/update/{check}", body
            case "drop":
                yield "PUT", f"/v1/agent/check/deregister/{rng.choice(checks)}", ""
                name = rng.choice(["web-1", "x/y", "db", "none", ""])
                yield "PUT", f"/v1/agent/service/deregister/{name}", ""
            case _:
                query = rng.choice(["enable=true", "enable=false", "enable=true&reason=r", "",
                                       "enable=x", "enable=0", "reason=r"])  # fmt: skip
                name = rng.choice(["web-1", "x/y", "none", ""])
                where = rng.choice(["maintenance", f"service/maintenance/{name}"])
                yield "PUT", f"/v1/agent/{where}?{query}", ""
        yield "GET", "/v1/agent/services", ""
        yield "GET", "/v1/agent/checks", ""
        yield "GET", f"/v1/agent/service/{rng.choice(['none', ''])}", ""


async def compare(consul: Wire, ours: Wire, requests: Iterator[tuple[str, str, str]]) -> list[str]:
    sides = [CatalogSide(Wire(consul.host, consul.port)), CatalogSide(ours)]
    differences = []
    for method, target, body in requests:
        (theirs, a), (mine, b) = [
            await side.request(method, target, body.encode()) for side in sides
        ]
        if a != b and not wanted_difference(target, body, theirs, mine):
            differences.append(f"{method} {target} {body}\n  consul {a}\n  kvnode {b}")
    await sides[0].wire.close()
    return differences
