"""Seeded random requests for every route that stores something, and a dump of all that they stored."""

import base64
import json
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from functools import cache
from random import Random
from typing import Any
from urllib.parse import quote
from uuid import UUID

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.acl.logins import jwt_of
from tests.support.http.wire import Response

SendRequest = Callable[..., Awaitable[Response]]
"""Sends ``method, path, body`` with a management token, or with the keyword argument ``secret``."""

ODD_STRINGS = (
    *("", " ", "a/b", "A", "ç😀", "İß", "\0", "a\nb", '"\\', "${x}", "\ufffd", "\ud800", "\udc80"),
    *("x" * 255, "é" * 3000, "x" * 66_000),
)
ODD_NUMBERS = (0, -1, 65_536, 2**31, 2**63 - 1, -(2**63), 2**64 - 1, 10**20, 10**400, 1.5, 1e300)
ODD_DURATIONS = ("0s", "-1s", "1.5h", "87600h", "2562047h", 3600 * 10**9, 2**63 - 1)
"""All of these durations are long, so that nothing expires during a test."""


@cache
def signing_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def jwt_config() -> dict[str, Any]:
    """Return the configuration of an auth method that contacts no server."""
    public = signing_key().public_key()
    pem = public.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return {"JWTValidationPubKeys": [pem.decode()], "JWTSupportedAlgs": ["ES256"]}


class RandomWrites:
    """Sends mostly valid writes in which single values are unusual. Rejected writes are ignored.

    Attributes:
        accepted: The number of accepted requests by method and OpenAPI path.
    """

    def __init__(
        self, send_request: SendRequest, seed: int, member: str, *, probes: bool = True
    ) -> None:
        """``member`` is the node's name. ``probes=False`` avoids checks that a real node would execute."""
        self._send_request = send_request
        self._rng = Random(seed)
        self._member = member
        self._probes = probes
        self._created: defaultdict[str, list[str]] = defaultdict(list)
        self.accepted: Counter[str] = Counter()
        self.routes = self._routes()

    async def run(self, count: int) -> None:
        """Send ``count`` requests; deletes are rarer, so that the state grows."""
        routes = list(self.routes)
        weights = [1 if route.startswith("DELETE") or "/de" in route else 3 for route in routes]
        for route in self._rng.choices(routes, weights, k=count):
            await self._send(route)

    async def _send(self, route: str) -> None:
        method, path = route.split()
        suffix, body = self.routes[route]()
        options = {"secret": self._known("login")} if path.endswith("logout") else {}
        if not isinstance(body, bytes):
            body = json.dumps(body).encode()
        response = await self._send_request(
            method, path.partition("{")[0] + suffix, body, **options
        )
        if response.status >= 300 or response.body == b"false":
            return
        self.accepted[route] += 1
        kind = path.removeprefix("/v1/").removeprefix("acl/").removesuffix("/create")
        if response.body.startswith(b"{"):
            fields = ("SecretID",) if kind == "login" else ("AccessorID", "ID", "Name")
            self._created[kind] += [
                response.json[name] for name in fields if name in response.json
            ][:1]

    def _routes(self) -> dict[str, Callable[[], tuple[str, Any]]]:
        """Return, for each route, a function that draws the end of the URL and the body."""
        name, known, rng = self._name, self._known, self._rng
        routes: dict[str, Callable[[], tuple[str, Any]]] = {
            "PUT /v1/session/create": lambda: ("", self._session()),
            "PUT /v1/session/destroy/{id}": lambda: (known("session"), b""),
            "PUT /v1/txn": lambda: ("", [self._operation() for _ in range(rng.randint(1, 2))]),
            "PUT /batch": lambda: ("", [self._batch_item() | self._some(TTL=self._duration())]),
            "PUT /plan": lambda: ("", {"Writes": [self._batch_item()]}),
            "PUT /applied/{prefix}": lambda: ("", {self._text(): rng.randrange(3)}),
            "PUT /v1/sensitive/{name}": lambda: (self._key(), b""),
            "DELETE /v1/sensitive/{name}": lambda: (self._key(), b""),
            "PUT /v1/catalog/register": lambda: ("", self._registration()),
            "PUT /v1/catalog/deregister": lambda: (
                "",
                {"Node": name("node")}
                | self._some(ServiceID=name("service"), CheckID=name("check")),
            ),
            "PUT /v1/agent/service/register": lambda: ("", self._agent_service()),
            "PUT /v1/agent/service/deregister/{id}": lambda: (_url(name("service")), b""),
            "PUT /v1/agent/service/maintenance/{id}": lambda: (
                f"{_url(name('service'))}?enable=true&reason={_url(self._text())}",
                b"",
            ),
            "PUT /v1/agent/check/register": lambda: ("", {"Name": name("check")} | self._probe()),
            "PUT /v1/agent/check/deregister/{id}": lambda: (_url(name("check")), b""),
            "PUT /v1/agent/check/update/{id}": lambda: (
                _url(name("check")),
                {"Status": "passing", "Output": self._text()},
            ),
            "POST /v1/query": lambda: ("", self._query()),
            "PUT /v1/query/{query}": lambda: (known("query"), self._query()),
            "DELETE /v1/query/{query}": lambda: (known("query"), b""),
            "PUT /v1/acl/templated-policy/name/{name}": lambda: (
                _url(name("team")),
                self._template(),
            ),
            "DELETE /v1/acl/templated-policy/name/{name}": lambda: (_url(name("team")), b""),
            "POST /v1/acl/login": lambda: ("", self._login()),
            "POST /v1/acl/logout": lambda: ("", b""),
        }
        for verb in ("pass", "warn", "fail"):
            routes[f"PUT /v1/agent/check/{verb}/{{id}}"] = lambda: (
                f"{_url(name('check'))}?note={_url(self._text())}",
                b"",
            )
        for path in ("/v1/kv/{key}", "/kv/{key}"):
            routes[f"PUT {path}"] = routes[f"POST {path}"] = self._key_write
            routes[f"DELETE {path}"] = lambda: (self._key() + rng.choice(("", "?recurse")), b"")
        for kind, body in (
            ("policy", self._policy),
            ("role", self._role),
            ("token", self._token),
            ("auth-method", self._auth_method),
            ("binding-rule", self._binding_rule),
        ):
            one = f"/v1/acl/{kind}/" + ("{name}" if kind == "auth-method" else "{id}")
            routes[f"PUT /v1/acl/{kind}"] = lambda body=body: ("", body())
            routes[f"PUT {one}"] = lambda kind=kind, body=body: (_url(known(kind)), body())
            routes[f"DELETE {one}"] = lambda kind=kind: (_url(known(kind)), b"")
        return routes

    # Values

    def _or_odd(self, usual: Any, odd: tuple[Any, ...]) -> Any:
        return self._rng.choice(odd) if self._rng.random() < 0.12 else usual

    def _text(self) -> str:
        return self._or_odd(f"t{self._rng.randrange(100)}", ODD_STRINGS)

    def _name(self, kind: str, count: int = 4) -> str:
        return self._or_odd(
            f"{kind}{self._rng.randrange(count)}", (kind.upper() + "0", *ODD_STRINGS)
        )

    def _number(self) -> Any:
        return self._or_odd(self._rng.randint(1, 1000), ODD_NUMBERS)

    def _duration(self) -> Any:
        return self._or_odd("2h", ODD_DURATIONS)

    def _texts(self) -> list[str]:
        return [self._text() for _ in range(self._rng.randrange(3))]

    def _pairs(self) -> dict[str, str]:
        return {key: self._text() for key in self._texts()}

    def _uuid(self) -> str:
        return str(UUID(int=self._rng.getrandbits(128), version=4))

    def _known(self, kind: str) -> str:
        """Return the ID of one of the latest records of a kind, which may have been deleted since."""
        return self._rng.choice(self._created[kind][-4:] or [self._uuid()])

    def _some(self, **fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if self._rng.random() < 0.4}

    # Keys and sessions

    def _key(self) -> str:
        return self._or_odd(_url(self._name("k/", 20))[:4000], ("%FF%FE", "a/", "a//b", "%00"))

    def _key_write(self) -> tuple[str, bytes]:
        rng = self._rng
        value = rng.randbytes(self._or_odd(20, (0, 100_000)))
        query, body = rng.choice(
            (
                ("", value),
                (f"flags={self._number()}", value),
                (f"acquire={self._known('session')}", value),
                (f"release={self._known('session')}", value),
                (f"ttl={self._duration()}", value),
                (f"add={self._number()}", b""),
                (f"{rng.choice(('copy', 'move'))}={self._key()}", b""),
            )
        )
        return f"{self._key()}?{query}", body

    def _batch_item(self) -> dict[str, Any]:
        item = {"Key": self._name("k/", 200), "Index": 0, "Value": "MQ=="}
        return item | self._some(Flags=self._number())

    def _session(self) -> dict[str, Any]:
        return {"Name": self._text()} | self._some(
            TTL=self._duration(),
            LockDelay=self._duration(),
            Behavior="delete",
            **self._rng.choice(
                (
                    {"NodeChecks": [self._name("check")]},
                    {"ServiceChecks": [{"ID": self._name("check"), "Namespace": self._text()}]},
                    {"Node": self._name("node"), "NodeChecks": []},
                )
            ),
        )

    def _operation(self) -> dict[str, Any]:
        node = self._name("node")
        value = base64.b64encode(self._rng.randbytes(9)).decode()
        kind, fields = self._rng.choice(
            (
                ("KV", {"Key": self._name("k/"), "Value": value, "Flags": self._number()}),
                ("Node", {"Node": {"Node": node, "Address": self._text(), "Meta": self._pairs()}}),
                ("Service", {"Node": node, "Service": self._service("Service")}),
                ("Check", {"Check": {"Node": node} | self._check()}),
            )
        )
        return {kind: {"Verb": "set"} | fields}

    # The catalog

    def _registration(self) -> dict[str, Any]:
        node = self._member if self._rng.random() < 0.1 else self._name("node")
        return {"Node": node, "Address": self._text()} | self._some(
            ID=self._uuid(),
            TaggedAddresses=self._pairs(),
            NodeMeta=self._pairs(),
            Service=self._service("Service"),
            Checks=[self._check()],
        )

    def _service(self, name_field: str) -> dict[str, Any]:
        return {name_field: self._name("web"), "ID": self._name("service")} | self._some(
            Tags=self._texts(),
            Address=self._text(),
            Port=self._number(),
            Meta=self._pairs(),
            TaggedAddresses={self._text(): {"Address": self._text(), "Port": self._number()}},
            Weights={"Passing": self._number(), "Warning": self._number()},
            EnableTagOverride=True,
        )

    def _agent_service(self) -> dict[str, Any]:
        return self._service("Name") | self._some(Checks=[self._probe(), self._probe()])

    def _check(self) -> dict[str, Any]:
        return {"CheckID": self._name("check"), "Name": self._text()} | self._some(
            Status=self._or_odd("passing", ("critical", *ODD_STRINGS)),
            Notes=self._text(),
            Output=self._text(),
            ServiceID=self._name("service"),
            Type=self._text(),
            Definition=self._definition() | {"TCP": self._text()},
        )

    def _probe(self) -> dict[str, Any]:
        is_ttl = not self._probes or self._rng.random() < 0.7
        return ({"TTL": self._duration()} if is_ttl else self._definition()) | self._some(
            Notes=self._text(), Status="passing", DeregisterCriticalServiceAfter=self._duration()
        )

    def _definition(self) -> dict[str, Any]:
        return {"HTTP": "https://web.invalid/", "Interval": self._duration()} | self._some(
            Method="POST",
            Header={self._text(): self._texts()},
            Body=self._text(),
            Timeout=self._duration(),
            TLSSkipVerify=True,
            TLSServerName=self._text(),
            DisableRedirects=True,
            SuccessBeforePassing=self._number(),
            FailuresBeforeCritical=self._number(),
        )

    def _query(self) -> dict[str, Any]:
        service = {"Service": self._text()} | self._some(
            Failover={"NearestN": self._number(), "Datacenters": self._texts()},
            OnlyPassing=True,
            IgnoreCheckIDs=self._texts(),
            Near=self._text(),
            Tags=self._texts(),
            NodeMeta=self._pairs(),
            ServiceMeta=self._pairs(),
        )
        return {"Name": self._name("query", 100), "Service": service} | self._some(
            Session=self._known("session"),
            Template={"Type": "name_prefix_match", "Regexp": self._text()},
            DNS={"TTL": self._duration()},
        )

    # ACLs

    def _policy(self) -> dict[str, Any]:
        rules = f'key_prefix {json.dumps(self._text())} {{ policy = "read" }}'
        return {"Name": self._name("policy", 100)} | self._some(
            Description=self._text(), Rules=rules, Datacenters=self._texts()
        )

    def _template(self) -> dict[str, Any]:
        rules = f'key_prefix {json.dumps("{{.Name}}/" + self._text())} {{ policy = "read" }}'
        return {"Template": rules} | self._some(Description=self._text())

    def _grants(self) -> dict[str, Any]:
        template = {
            "TemplateName": self._rng.choice(("builtin/service", self._name("team"))),
            "TemplateVariables": {"Name": self._name("web")},
        }
        return self._some(
            Description=self._text(),
            Policies=[{"ID": self._known("policy")}],
            ServiceIdentities=[{"ServiceName": self._name("web"), "Datacenters": self._texts()}],
            NodeIdentities=[{"NodeName": self._name("node"), "Datacenter": self._text()}],
            TemplatedPolicies=[template | self._some(Datacenters=self._texts())],
        )

    def _role(self) -> dict[str, Any]:
        return {"Name": self._name("role", 100)} | self._grants()

    def _token(self) -> dict[str, Any]:
        far = ("9999-12-31T23:59:59.999999999Z", "2999-01-01T00:00:00.5+05:30")
        extra = self._rng.choice(
            (
                {"ExpirationTTL": self._duration()},
                {"ExpirationTime": self._rng.choice(far)},
                {"Local": True, "SecretID": self._uuid()},
                {"Roles": [{"ID": self._known("role")}]},
                {},
            )
        )
        return self._grants() | extra

    def _auth_method(self) -> dict[str, Any]:
        config = jwt_config() | self._some(
            ClockSkewLeeway=self._number(),
            ClaimMappings=self._pairs(),
            ListClaimMappings=self._pairs(),
        )
        head = {"Name": self._name("method"), "Type": "jwt", "Config": config}
        return head | self._some(
            Description=self._text(),
            DisplayName=self._text(),
            MaxTokenTTL=self._duration(),
            TokenLocality="local",
        )

    def _binding_rule(self) -> dict[str, Any]:
        binding = self._rng.choice(
            (
                {"BindType": "service", "BindName": self._name("web")},
                {"BindType": "node", "BindName": self._name("node")},
                {"BindType": "role", "BindName": self._name("role")},
                {
                    "BindType": "templated-policy",
                    "BindName": "builtin/node",
                    "BindVars": {"Name": "n"},
                },
            )
        )
        selector = f"value.team != {json.dumps(self._text())}"
        method = {"AuthMethod": self._known("auth-method")}
        return method | binding | self._some(Description=self._text(), Selector=selector)

    def _login(self) -> dict[str, Any]:
        bearer = jwt_of(
            {"iat": int(time.time()) - 1, "exp": int(time.time()) + 3600}, signing_key()
        )
        return {
            "AuthMethod": self._known("auth-method"),
            "BearerToken": bearer,
            "Meta": self._pairs(),
        }


def _url(text: str) -> str:
    return quote(text[:2000], errors="surrogatepass")


async def dump(send_request: SendRequest) -> dict[str, Any]:
    """Return every record that the API shows, by kind and ID.

    The records that a member registers for itself are left out, because they belong to the new cluster.
    """

    async def listed(path: str) -> Any:
        response = await send_request("GET", path)
        assert response.status in (200, 404), (path, response.body)
        return response.json if response.status == 200 else []

    found: dict[str, Any] = {}
    for number, pair in enumerate(await listed("/v1/kv/?recurse")):
        pair.pop("TTLIndex", None)  # a restore starts the TTL again
        found[f"key {number}"] = pair
    for name in await listed("/v1/sensitive"):
        found[f"mark {name}"] = {}
    for session in await listed("/v1/session/list"):
        found[f"session {session['ID']}"] = session
    for query in await listed("/v1/query"):
        found[f"query {query['ID']}"] = query
    checks = await listed("/v1/health/state/any")
    members = {check["Node"] for check in checks if check["CheckID"] == "serfHealth"}
    for check in checks:
        if check["CheckID"] != "serfHealth":
            name = check["Node"].lower()  # node names are case-insensitive
            found[f"check {name} {check['CheckID']}"] = check | {"Node": name}
    for node in await listed("/v1/catalog/nodes"):
        name = node["Node"]
        if name not in members:
            found[f"node {name}"] = node
        if len(name) < 1000 and name.isprintable():  # other names cannot be part of a URL
            services = await listed(f"/v1/catalog/node-services/{quote(name, safe='')}")
            for service in (services or {}).get("Services") or ():
                if service["ID"] != "consul":
                    found[f"service {name} {service['ID']}"] = service
    for name, template in (await listed("/v1/acl/templated-policies")).items():
        if not name.startswith("builtin/"):
            found[f"template {name}"] = template
    for kind, plural, field in (
        ("token", "tokens", "AccessorID"),
        ("policy", "policies", "ID"),
        ("role", "roles", "ID"),
        ("auth-method", "auth-methods", "Name"),
        ("binding-rule", "binding-rules", "ID"),
    ):
        for row in await listed(f"/v1/acl/{plural}"):
            record = await listed(f"/v1/acl/{kind}/{_url(row[field])}")
            # The hash also covers links to deleted policies and roles, which an archive leaves out.
            found[f"{kind} {row[field]}"] = record | {"Hash": None}
    return found
