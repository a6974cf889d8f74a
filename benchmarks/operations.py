"""The suite `operations`: commands and client calls on many objects, each beside a reference.

The reference is Consul where it has the operation, and otherwise one of `plain_programs`. Its figures are
recorded under Consul's name in both cases. `fixed_rate_tables` has the labels.
"""

import json
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import median

from joserfc import jwt
from joserfc.jwk import ECKey

from benchmarks.loads import b64
from benchmarks.lone_nodes import (
    KVNODE,
    PLAIN,
    LoneConsul,
    LoneKvnode,
    LoneNode,
    clients_cpu_s,
    consul_command,
    first_write_ms,
)
from benchmarks.processes import HarnessError, machine_busy_s
from benchmarks.rounds import progress
from benchmarks.stats import Figures, Measurement
from benchmarks.systems import running

Costs = tuple[float, float]
"""The cost of kvnode, and that of the reference."""
_Request = tuple[str, str, object]

ROUNDS = 3
_LOGINS = 100
_REGISTRATIONS = 10
_KEYS_PER_OBJECT = 5
_PLANNED_PER_OBJECT = 2
"""Fewer than all keys, because a plan has at most 5,000 changes."""
_INSTANCES_PER_OBJECT = 2
_HOSTS = 200
_PREFIX = "config/"


def _paired(ours: Callable[[], float], reference: Callable[[], float]) -> Costs:
    """Alternate two measurements, because the machine's speed drifts, and return their medians."""
    own, other = zip(*((ours(), reference()) for _ in range(ROUNDS)), strict=True)
    return median(own), median(other)


def _requests_ms(node: LoneNode, requests: Sequence[_Request]) -> float:
    (node.directory / "requests.json").write_text(json.dumps(requests))
    return node.cost_ms(*PLAIN, "requests", "requests.json")


class Operations:
    """The measurements at one size. Later ones use the objects that earlier ones have left."""

    def __init__(self, kvnode: LoneNode, consul: LoneNode, size: int) -> None:
        self._kvnode, self._consul, self._size = kvnode, consul, size
        self._values = {
            f"{_PREFIX}service{n // 50}/key{n % 50}": uuid.uuid4().hex
            for n in range(size * _KEYS_PER_OBJECT)
        }

    def measure(self) -> Iterator[tuple[str, Costs]]:
        """Yield the name and the costs of each figure."""
        yield "start_ms", self._start()
        yield "command_ms", self._command()
        yield "plan_ms", self._plan()
        yield "render_ms", self._render()
        yield "live_config_ms", self._live_config()
        yield "delete_tree_ms", self._delete_tree()
        yield "destroy_ms", self._destroy_sessions()
        yield "health_ms", self._health()
        yield "registration_kib", (self._late_write(self._kvnode), self._late_write(self._consul))
        yield from self._acl_file()
        yield "login_ms", (self._login(self._kvnode), self._login(self._consul))
        yield "changes_ms", self._changes()

    def _start(self) -> Costs:
        directory = self._kvnode.directory
        return _paired(
            lambda: first_write_ms(KVNODE, directory),
            lambda: first_write_ms(consul_command(), directory),
        )

    def _command(self) -> Costs:
        return _paired(
            lambda: self._kvnode.cost_ms(*KVNODE, "catalog", "services"),
            lambda: self._consul.cost_ms(*consul_command(), "catalog", "services"),
        )

    def _plan(self) -> Costs:
        kvnode, consul = self._kvnode, self._consul
        pairs = [{"key": key, "value": b64(text.encode())} for key, text in self._values.items()]
        planned = self._size * _PLANNED_PER_OBJECT
        for node in (kvnode, consul):
            (node.directory / "keys.json").write_text(json.dumps(pairs[:planned]))
        ours = kvnode.cost_ms(*KVNODE, "kv", "import", "--out=keys.plan", "@keys.json")
        ours += kvnode.cost_ms(*KVNODE, "kv", "apply", "keys.plan")
        reference = consul.cost_ms(*consul_command(), "kv", "import", "@keys.json")
        for node in (kvnode, consul):
            rest = ({"Verb": "set", "Key": p["key"], "Value": p["value"]} for p in pairs[planned:])
            node.transact({"KV": operation} for operation in rest)
            _require(len(node.send("GET", f"/v1/kv/{_PREFIX}?keys")) == len(pairs), "the import")
        return ours, reference

    def _render(self) -> Costs:
        node, keys = self._kvnode, list(self._values)[: self._size]
        (node.directory / "template").write_text("".join(f'{{{{ key("{k}") }}}}\n' for k in keys))

        def cost_ms(*program: str) -> float:
            expected = [self._values[key] for key in keys]
            return node.cost_ms(
                *program, "render", "template", check=lambda o: o.split() == expected
            )

        return _paired(lambda: cost_ms(*KVNODE), lambda: cost_ms(*PLAIN))

    def _live_config(self) -> Costs:
        return _paired(
            lambda: float(self._kvnode.run(*PLAIN, "live_config", _PREFIX)),
            lambda: float(self._kvnode.run(*PLAIN, "reread_config", _PREFIX)),
        )

    def _delete_tree(self) -> Costs:
        def cost_ms(node: LoneNode) -> float:
            before_s = sum(node.cpu_s())
            node.send("DELETE", f"/v1/kv/{_PREFIX}?recurse")
            return (sum(node.cpu_s()) - before_s) * 1e3

        return cost_ms(self._kvnode), cost_ms(self._consul)

    def _destroy_sessions(self) -> Costs:
        node = self._kvnode

        def cost_ms(*argv: str) -> float:
            _requests_ms(node, [("PUT", "/v1/session/create", {"TTL": "1h"})] * self._size)
            return node.cost_ms(*argv, check=lambda _: not node.send("GET", "/v1/session/list"))

        ours = cost_ms(*KVNODE, "session", "destroy", "--all")
        return ours, cost_ms(*PLAIN, "destroy_sessions")

    def _health(self) -> Costs:
        node, count = self._kvnode, self._size * _INSTANCES_PER_OBJECT
        hosts = [{"Node": f"host{n}", "Address": f"192.0.2.{n + 1}"} for n in range(_HOSTS)]
        node.transact({"Node": {"Verb": "set", "Node": host}} for host in hosts)
        node.transact(operation for n in range(count) for operation in _instance(n))

        def cost_ms(*program: str) -> float:
            return node.cost_ms(*program, "health", check=lambda o: o.count(" 10 ") >= count // 10)

        return _paired(lambda: cost_ms(*KVNODE), lambda: cost_ms(*PLAIN))

    def _late_write(self, node: LoneNode) -> float:
        """Return the KiB that a registration writes after many quick ones."""

        def registrations(numbers: range) -> list[_Request]:
            services = ({"Name": "quick", "ID": f"quick{n % 20}", "Port": n + 1} for n in numbers)
            return [("PUT", "/v1/agent/service/register", service) for service in services]

        quick = self._size * _KEYS_PER_OBJECT
        _requests_ms(node, registrations(range(quick)))
        before = node.written_bytes()
        _requests_ms(node, registrations(range(quick, quick + _REGISTRATIONS)))
        return (node.written_bytes() - before) / _REGISTRATIONS / 1024

    def _acl_file(self) -> Iterator[tuple[str, Costs]]:
        node, names = self._kvnode, [f"team{n}" for n in range(self._size)]
        policies = [
            {"Name": n, "Rules": f'key_prefix "{n}/" {{ policy = "write" }}'} for n in names
        ]
        tokens = [{"SecretID": str(uuid.uuid4()), "Policies": [{"Name": n}]} for n in names]
        (node.directory / "acl.json").write_text(
            json.dumps({"Policies": policies, "Tokens": tokens})
        )
        writes: list[_Request] = [("PUT", "/v1/acl/policy", policy) for policy in policies]
        writes += [("PUT", "/v1/acl/token", token) for token in tokens]
        reference, apply = _requests_ms(self._consul, writes), (*KVNODE, "acl", "apply", "acl.json")
        yield "acl_dry_run_ms", (node.cost_ms(*apply, "--dry-run"), reference)
        yield "acl_apply_ms", (node.cost_ms(*apply), reference)
        _require(len(node.send("GET", "/v1/acl/tokens")) > self._size, "acl apply")
        yield "acl_unchanged_ms", (node.cost_ms(*apply), reference)

    def _login(self, node: LoneNode) -> float:
        key = ECKey.generate_key("P-256")
        public = key.as_pem(private=False)
        config = {"JWTValidationPubKeys": [public.decode()], "JWTSupportedAlgs": ["ES256"]}
        config["BoundAudiences"] = ["bench"]
        rule = {"AuthMethod": "jwt", "BindType": "role", "BindName": f"role{self._size - 1}"}
        setup: list[_Request] = [
            *(("PUT", "/v1/acl/role", {"Name": f"role{n}"}) for n in range(self._size)),
            ("PUT", "/v1/acl/auth-method", {"Name": "jwt", "Type": "jwt", "Config": config}),
            ("PUT", "/v1/acl/binding-rule", rule),
        ]
        _requests_ms(node, setup)
        now = int(time.time())
        claims = {"sub": "job", "aud": "bench", "iat": now, "nbf": now - 60, "exp": now + 3600}
        login = {"AuthMethod": "jwt", "BearerToken": jwt.encode({"alg": "ES256"}, claims, key)}
        return _requests_ms(node, [("POST", "/v1/acl/login", login)] * _LOGINS)

    def _changes(self) -> Costs:
        return _paired(
            lambda: self._kvnode.cost_ms(*KVNODE, "changes", "-n", "0", "--output=json"),
            lambda: self._kvnode.cost_ms(*PLAIN, "get", "/v1/changes?limit=0"),
        )


def _instance(number: int) -> Iterator[object]:
    host, name = f"host{number % _HOSTS}", f"instance{number}"
    service = {"ID": name, "Service": f"service{number // 10}", "Port": 80}
    check = {"Node": host, "CheckID": name, "Name": "up", "Status": "passing", "ServiceID": name}
    yield {"Service": {"Verb": "set", "Node": host, "Service": service}}
    yield {"Check": {"Verb": "set", "Check": check}}


def _require(holds: bool, operation: str) -> None:
    if not holds:
        raise HarnessError(f"{operation} has not stored all objects")


def run_operations(data_dir: Path, size: int) -> Iterator[Measurement | str]:
    """Yield the figures of kvnode and of the references at one size, or the reason why they are void."""
    load = f"N = {size:,}"
    ours: Figures = {}
    reference: Figures = {}
    try:
        with running(LoneKvnode, data_dir) as kvnode, running(LoneConsul, data_dir) as consul:

            def others_s() -> float:
                own_s = time.process_time() + clients_cpu_s() + sum(kvnode.cpu_s() + consul.cpu_s())
                return machine_busy_s() - own_s

            started, before_s = time.monotonic(), others_s()
            for name, costs in Operations(kvnode, consul, size).measure():
                ours[name], reference[name] = costs
                progress(f"operations, {load}: {name} {costs[0]:,.1f} / {costs[1]:,.1f}")
            other = {"other_cores": max(0.0, others_s() - before_s) / (time.monotonic() - started)}
    except (HarnessError, OSError) as error:
        progress(f"VOID operations, {load}: {error}")
        yield f"operations, {load}: {error}"
    else:
        yield Measurement("operations", load, "kvnode", 0, ours | other)
        yield Measurement("operations", load, "consul", 0, reference | other)
