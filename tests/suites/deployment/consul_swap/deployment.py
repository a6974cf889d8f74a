"""Run a deployment that was written for Consul on either program, and record what its users would see."""

import json
import os
import secrets
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from tests.suites.deployment.containers import BASE_NAME, IMAGE, SUBNET, Network, network, podman
from tests.support.chaos.machines import tool
from tests.support.waiting import block_until

HERE = Path(__file__).parent
ENTRY_POINT = "/usr/local/bin/docker-entrypoint.sh"
AUTOPILOT = ("CleanupDeadServers", "LastContactThreshold", "MaxTrailingLogs", "MinQuorum")


@dataclass(frozen=True)
class Service:
    """The definition of one container."""

    command: str = ""
    entry_point: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    """The content of each mounted file."""
    volume: str = ""
    """The mount point of a volume. Such a container is recreated instead of restarted."""
    volume_is_roots: bool = False
    user: str = ""
    hostname: bool = False
    """Whether the host name is the service's name. Otherwise each container gets a random one."""


@dataclass(frozen=True)
class Definition:
    """A deployment, and the state that both programs must reach."""

    nodes: dict[str, Service]
    voters: list[str] = field(default_factory=lambda: ["a"])
    services: list[str] = field(default_factory=list)
    token: str = ""
    """The management token. If ACLs are on without one, they are bootstrapped."""
    port: int = 8500
    restarts: bool = True
    differences: dict[str, str] = field(default_factory=dict)
    """The reason for each observation that differs. docs/migrating/consul-differences.md lists them."""


DEFINITIONS = {
    name: Definition(**case | {"nodes": {n: Service(**s) for n, s in case["nodes"].items()}})
    for name, case in yaml.safe_load((HERE / "deployments.yaml").read_text()).items()
}


class Exited(Exception):
    """A container has exited by itself. The argument is its log."""


class Container:
    """A service's container, with a network namespace and a directory that outlive it."""

    def __init__(
        self, name: str, service: Service, net: Network, folder: Path, consul: str
    ) -> None:
        self.name, self.service, self.net, self.folder = name, service, net, folder
        self.consul = consul
        self.id = f"kvnode-test-{os.getpid()}-{secrets.token_hex(4)}"
        self.pid = 0
        self.holder, self.address = net.plug()
        self._enter(str(tool("ip")), "route", "add", "default", "via", f"{SUBNET}.1")

    def create(self, hosts: dict[str, str]) -> None:
        service = self.service
        flags = ["--network", f"ns:/proc/{self.holder.pid}/ns/net", "--dns", f"{SUBNET}.1"]
        flags += ["--hostname", self.name if service.hostname else secrets.token_hex(6)]
        flags += [f"--add-host={name}:{address}" for name, address in hosts.items()]
        flags += [f"--env={name}={value}" for name, value in service.environment.items()]
        flags += [f"--user={service.user}"] if service.user else []
        flags += [f"--volume={source}:{target}" for target, source in self._mounts().items()]
        words, entry_point = shlex.split(service.command), service.entry_point
        if self.consul:
            words = words or ["agent", "-dev", "-client", "0.0.0.0"]
            entry_point = entry_point or ENTRY_POINT
        flags += [f"--entrypoint={entry_point}"] if entry_point else []
        image = BASE_NAME if self.consul else IMAGE
        podman(
            "create", "--pull=never", "--name", self.id, "--no-healthcheck", *flags, image, *words
        )

    def _mounts(self) -> dict[str, Path]:
        mounts = {}
        for target, content in self.service.files.items():
            source = self.folder / target.lstrip("/")
            source.parent.mkdir(parents=True, exist_ok=True)
            source.write_text(content)
            source.chmod(0o644)
            mounts[target] = source
        if self.service.volume:
            mounts[self.service.volume] = volume = self.folder / "volume"
            volume.mkdir(0o755, parents=True, exist_ok=True)
            if not self.service.volume_is_roots:  # a named volume gets the image's owner
                os.chown(volume, 10001, 0)
        if self.consul:
            mounts |= {"/bin/consul": Path(self.consul), ENTRY_POINT: HERE / "entry_point.sh"}
        return mounts

    def start(self) -> None:
        podman("start", self.id)
        self.pid = int(podman("inspect", "--format", "{{.State.Pid}}", self.id).stdout)

    def remove(self) -> None:
        podman("rm", "--force", "--time", "0", self.id, check=False)

    def close(self) -> None:
        self.remove()
        self.holder.kill()
        self.holder.wait()

    def logs(self) -> str:
        done = podman("logs", self.id, check=False)
        return done.stdout + done.stderr

    def request(self, port: int, path: str, *curl: str, host: str = "") -> tuple[int, str]:
        """Send a request from the container's network namespace. The status is 0 without a response."""
        if not Path(f"/proc/{self.pid}").exists():
            raise Exited(self.logs())
        for address in [host] if host else ["127.0.0.1", self.address]:
            output = self._enter(
                str(tool("curl")), "--silent", "--noproxy", "*", "--max-time", "20", "--write-out",
                "\n%{http_code}", *curl, f"http://{address}:{port}/v1/{path}",
            )  # fmt: skip
            body, _, status = output.rpartition("\n")
            if int(status):
                return int(status), body
        return 0, ""

    def _enter(self, *words: str) -> str:
        enter = [str(tool("nsenter")), "--target", str(self.holder.pid), "--net", *words]
        return subprocess.run(enter, capture_output=True, text=True, check=False).stdout


class Deployment:
    """The running containers of a definition."""

    def __init__(self, definition: Definition, containers: list[Container]) -> None:
        self.definition, self.containers = definition, containers
        self.first, self.token = containers[0], definition.token

    def start(self, *, is_new: bool) -> None:
        """Start each container once the previous one responds, because ``-join`` does not retry."""
        hosts = {each.name: each.address for each in self.containers}
        for each in self.containers:
            if is_new or each.service.volume:
                each.remove()
                each.create(hosts)
            each.start()
            self._until(
                lambda each=each: each.request(self.definition.port, "agent/checks")[0], "HTTP"
            )
        self._until(self._has_token, "a management token")
        self._until(self._has_formed, f"the voters {self.definition.voters} and all members")

    def stop(self) -> None:
        podman("stop", "--time", "60", *(each.id for each in self.containers), timeout_s=300)

    def _until(self, condition: Any, what: str) -> None:
        try:
            block_until(condition, what)
        except AssertionError as error:
            logs = "\n".join(each.logs()[-3000:] for each in self.containers)
            raise AssertionError(f"{error}\n{logs}") from error

    def call(self, path: str, *curl: str, on: Container | None = None) -> Any:
        """Return the JSON of a request with the management token, or None if it fails."""
        header = ["--header", f"X-Consul-Token: {self.token}"] if self.token else []
        status, body = (on or self.first).request(self.definition.port, path, *header, *curl)
        return json.loads(body) if status == 200 else None

    def _has_token(self) -> bool:
        if not self.token and (created := self.call("acl/bootstrap", "--request", "PUT")):
            self.token = created["SecretID"]
        return bool(self.call("operator/raft/configuration"))

    def _has_formed(self) -> bool:
        servers = (self.call("operator/raft/configuration") or {}).get("Servers", [])
        names = {each.address: each.name for each in self.containers} | {"127.0.0.1": "a"}
        voters = [names[each["Address"].rpartition(":")[0]] for each in servers if each["Voter"]]
        alive = [each for each in self.call("agent/members") or [] if each["Status"] == 1]
        return (
            any(each["Leader"] for each in servers)
            and sorted(voters) == self.definition.voters
            and len(alive) == len(self.containers)
            and set(self.call("catalog/services") or ()) == {"consul", *self.definition.services}
            and all(self.call("status/leader", on=each) for each in self.containers)
            and bool(self.call("operator/autopilot/configuration"))
        )

    def settings(self) -> dict[str, Any]:
        """Return the effective settings of the cluster and of each node."""
        autopilot, port = self.call("operator/autopilot/configuration"), self.definition.port
        seen = {name: autopilot[name] for name in AUTOPILOT}
        for each in self.containers:
            config = self.call("agent/self", on=each)["Config"]
            write = each.request(port, "kv/anonymous", "--request", "PUT", "--data", "1")
            self._until(lambda each=each: "Consul agent running!" in each.logs(), "the banner")
            seen[each.name] = {
                "server": config["Server"],
                "datacenter": config["Datacenter"],
                "is named": config["NodeName"] == each.name,
                "anonymous write": write[0],
                "own datacenter": self.call(f"catalog/nodes?dc={config['Datacenter'].lower()}")
                is not None,
                "is exposed": bool(each.request(port, "status/leader", host=each.address)[0]),
            }
        return seen


@contextmanager
def deployed(definition: Definition, folder: Path, consul: str = "") -> Iterator[Deployment]:
    """Provide the containers, which are not created yet. With the path of Consul's binary, they run it."""
    with network() as net, ExitStack() as stack:
        containers = []
        for name, service in definition.nodes.items():
            containers.append(Container(name, service, net, folder / name, consul))
            stack.callback(containers[-1].close)
        yield Deployment(definition, containers)


def observe(definition: Definition, folder: Path, consul: str = "") -> dict[str, Any]:
    """Start a deployment, write a key, restart all containers, and return the observations."""
    with deployed(definition, folder, consul) as deployment:
        try:
            deployment.start(is_new=True)
        except Exited as error:
            return {"exited": str(error)}
        seen = deployment.settings()
        assert deployment.call("kv/kept", "--request", "PUT", "--data", "1")
        if definition.restarts:
            deployment.stop()
            if "-dev" in (deployment.first.service.command or "-dev"):
                deployment.token = definition.token  # a bootstrapped token is lost with the data
            deployment.start(is_new=False)
            seen["key after the restart"] = bool(deployment.call("kv/kept"))
        return seen
