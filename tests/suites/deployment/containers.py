"""Build the image and run the chart's pods as the kubelet would, but without Kubernetes.

Podman uses separate storage under ``.cache``, so it shares nothing with the machine's containers.
Instead of pulling the base image, ``mmdebstrap`` builds and caches one, with conda-forge's Python.
Each pod has its own network namespace and an address on a bridge. The bridge is in another namespace,
where dnsmasq resolves the headless Service. The namespaces are anonymous, so they disappear when their
holder processes exit with the test.
"""

import fcntl
import os
import resource
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.chaos.machines import tool
from tests.support.deployment.charts import ROOT, Object, environment, expanded, the, voters
from tests.support.waiting import HANG_S, block_until

STORE = ROOT / ".cache" / "podman"
BASE = ROOT / ".cache" / "tools" / "base-trixie-3.14.tar"
BASE_NAME = "docker.io/library/python:3.14-slim"
IMAGE = "localhost/kvnode:test"
CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
NEEDED = ("podman", "runc", "ip", "unshare", "nsenter", "setpriv", "dnsmasq", "curl")
SUBNET = "10.99.0"
"""Used only inside the namespaces, so it cannot conflict with a real network."""
_PATH = f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin:/sbin"


@cache
def lacks_containers() -> str:
    """Return the reason that containers cannot run here, or an empty string."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "containers need root on Linux"
    missing = [name for name in NEEDED if tool(name) is None]
    if not BASE.exists():
        missing += [name for name in ("mmdebstrap", "micromamba") if tool(name) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    if "overlay" not in Path("/proc/filesystems").read_text():
        return "the kernel has no overlay file system"
    tried = subprocess.run(
        [str(tool("unshare")), "--net", str(tool("ip")), "link", "add", "br0", "type", "bridge"],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    return (
        f"cannot create a bridge in a namespace: {tried.stderr.strip()}" if tried.returncode else ""
    )


# -- podman -----------------------------------------------------------------------------------------


def podman_environment() -> dict[str, str]:
    """Return the variables with which podman uses the project's own storage."""
    _configure()
    return dict(os.environ) | {
        "PATH": _PATH,
        "CONTAINERS_CONF": str(STORE / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(STORE / "storage.conf"),
    }


def podman(
    *words: str, check: bool = True, timeout_s: float = 60
) -> subprocess.CompletedProcess[str]:
    """Run podman on the project's own storage."""
    done = subprocess.run(
        [str(tool("podman")), *words],
        env=podman_environment(), capture_output=True, text=True, check=False, timeout=timeout_s,
    )  # fmt: skip
    assert done.returncode == 0 or not check, f"podman {words[0]}: {done.stdout}{done.stderr}"
    return done


@cache
def _configure() -> None:
    STORE.mkdir(parents=True, exist_ok=True)
    # Use runc and cgroupfs, because the alternatives need systemd or a unified cgroup hierarchy. Lower
    # the ulimits, because podman's defaults exceed what some machines allow.
    files = min(16384, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    processes = min(16384, resource.getrlimit(resource.RLIMIT_NPROC)[1])
    _write_atomically(
        STORE / "containers.conf",
        "[containers]\n"
        f'default_ulimits = ["nofile={files}:{files}", "nproc={processes}:{processes}"]\n'
        '[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n',
    )
    _write_atomically(
        STORE / "storage.conf",
        f'[storage]\ndriver = "overlay"\ngraphroot = "{STORE / "root"}"\nrunroot = "{STORE / "run"}"\n',
    )


def _write_atomically(path: Path, text: str) -> None:
    """Replace a file that the podman of another test process may be reading."""
    draft = path.with_suffix(f".{os.getpid()}")
    draft.write_text(text)
    draft.replace(path)


def build_image(*, compiled: bool = False) -> None:
    """Build the image from the working tree, reusing cached layers. Test processes take turns."""
    STORE.mkdir(parents=True, exist_ok=True)
    with (STORE / "build.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _build_image(compiled)


def build_options() -> list[str]:
    """Return the options with which ``podman build`` works without a registry."""
    # Mount the machine's CA certificates during the build, for privately signed package indexes.
    mounts = ["--volume", f"{CERTIFICATES}:{CERTIFICATES}:ro"] if CERTIFICATES.exists() else []
    return ["--isolation=chroot", "--network=host", "--pull=never", *mounts]


def _build_image(compiled: bool) -> None:
    if podman("image", "exists", BASE_NAME, check=False).returncode:
        _make_base()
        podman("import", "--quiet", str(BASE), BASE_NAME, timeout_s=300)
    build = ["build", "--format=docker", *build_options()]
    argument = f"COMPILED={str(compiled).lower()}"
    done = podman(
        *build, "--build-arg", argument, "--tag", IMAGE, str(ROOT),
        check=False, timeout_s=2400 if compiled else 600,
    )  # fmt: skip
    output = done.stdout + done.stderr
    if done.returncode and "Failed to establish a new connection" in output:
        pytest.skip("the package index cannot be reached")
    assert done.returncode == 0, output[-4000:]
    # Prune only old layers, because recent ones are the next build's cache.
    podman("image", "prune", "--force", "--filter", "until=24h", check=False)


def _make_base() -> None:
    """Build and cache a Debian base image with the Dockerfile's Python version (about a minute)."""
    if BASE.exists():
        return
    BASE.parent.mkdir(parents=True, exist_ok=True)
    part = BASE.with_suffix(".part.tar")
    with TemporaryDirectory() as folder:
        # As in the real image, Python is in /usr/local, and trusts the system's certificates.
        python = f"{folder}/python"
        conda = [str(tool("micromamba")), "create", "--quiet", "--yes", "--always-copy", "--prefix", python,
                 "--relocate-prefix=/usr/local", "--override-channels", "--channel=conda-forge",
                 "python=3.14"]  # fmt: skip
        debian = [str(tool("mmdebstrap")), "--quiet", "--variant=apt", "--include=ca-certificates",
                  '--aptopt=Acquire::Languages "none"', f'--customize-hook=cp -a {python}/. "$1/usr/local"',
                  f'--customize-hook=ln -sf {CERTIFICATES} "$1/usr/local/ssl/cacert.pem"',
                  "trixie", str(part)]  # fmt: skip
        for command in (conda, debian):
            done = subprocess.run(
                command, env=dict(os.environ) | {"PATH": _PATH}, capture_output=True, text=True,
                check=False, timeout=600,
            )  # fmt: skip
            if done.returncode:
                part.unlink(missing_ok=True)
                pytest.skip(f"no base image: {done.stderr.strip().splitlines()[-1:]}")
    part.rename(BASE)


# -- the network ------------------------------------------------------------------------------------


def _hold() -> subprocess.Popen[bytes]:
    """Start a process that holds a new network namespace open and exits with this process."""
    holder = subprocess.Popen(
        [
            str(tool("unshare")),
            "--net",
            str(tool("setpriv")),
            "--pdeathsig",
            "KILL",
            "sleep",
            "inf",
        ]
    )
    own = os.readlink("/proc/self/ns/net")
    block_until(lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != own, "a namespace")
    return holder


@dataclass
class Network:
    """A bridge with a DNS server and a veth pair for each pod."""

    hub: subprocess.Popen[bytes]
    service: str = "kvnode-headless"
    dns: subprocess.Popen[bytes] | None = None
    hosts: dict[str, str] = field(default_factory=dict)
    """Pod addresses by name, as published by the headless Service."""
    cables: int = 0

    @property
    def domain(self) -> str:
        return f"{self.service}.default.svc.cluster.local"

    def inside(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command in the bridge's namespace."""
        done = subprocess.run(
            [str(tool("nsenter")), "--target", str(self.hub.pid), "--net", *words],
            capture_output=True, text=True, check=False, timeout=60,
        )  # fmt: skip
        assert done.returncode == 0 or not check, done.stderr
        return done

    def plug(self) -> tuple[subprocess.Popen[bytes], str]:
        """Create a namespace with a new address on the bridge, and return its holder and address."""
        holder = _hold()
        self.cables += 1
        number, ip = self.cables, str(tool("ip"))
        address = f"{SUBNET}.{number + 1}"
        self.inside(ip, "link", "add", f"v{number}", "type", "veth", "peer", "name", "eth0",
                    "netns", str(holder.pid))  # fmt: skip
        self.inside(ip, "link", "set", f"v{number}", "master", "br0", "up")
        for command in (
            ("link", "set", "lo", "up"),
            ("address", "add", f"{address}/24", "dev", "eth0"),
            ("link", "set", "eth0", "up"),
        ):
            enter = [str(tool("nsenter")), "--target", str(holder.pid), "--net", ip, *command]
            subprocess.run(enter, check=True)
        return holder, address

    def publish(self, hosts: Mapping[str, str]) -> None:
        """Restart the DNS server with records for exactly these pods."""
        self.hosts = dict(hosts)
        self.stop_dns()
        arguments = [
            str(tool("nsenter")), "--target", str(self.hub.pid), "--net",
            str(tool("dnsmasq")), "--keep-in-foreground", "--no-resolv", "--no-hosts", "--no-daemon",
            f"--listen-address={SUBNET}.1", "--bind-interfaces", "--conf-file=/dev/null", "--pid-file=",
            "--user=root", "--local-ttl=1", "--local=/cluster.local/",
        ]  # fmt: skip
        for pod, address in hosts.items():
            arguments.append(f"--host-record={pod}.{self.domain},{address}")
            arguments.append(f"--srv-host=_raft._tcp.{self.domain},{pod}.{self.domain},8300")
            # Approximate the client Service's virtual IP with a name that resolves to all pods.
            name = self.service.removesuffix("-headless")
            arguments.append(f"--host-record={name}.default.svc.cluster.local,{address}")
        self.dns = subprocess.Popen(arguments, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def stop_dns(self) -> None:
        """Stop the DNS server that ``publish`` started."""
        if self.dns is not None:
            self.dns.terminate()
            self.dns.wait()
            self.dns = None


@contextmanager
def network(service: str = "kvnode-headless") -> Iterator[Network]:
    """Create a bridge without any pods."""
    made = Network(_hold(), service)
    try:
        ip = str(tool("ip"))
        made.inside(ip, "link", "set", "lo", "up")
        made.inside(ip, "link", "add", "br0", "type", "bridge")
        made.inside(ip, "address", "add", f"{SUBNET}.1/24", "dev", "br0")
        made.inside(ip, "link", "set", "br0", "up")
        made.publish({})
        yield made
    finally:
        made.stop_dns()
        made.hub.kill()
        made.hub.wait()


DNS_FLAGS = (
    "--dns", f"{SUBNET}.1", "--dns-search", "default.svc.cluster.local", "--dns-search",
    "svc.cluster.local", "--dns-search", "cluster.local", "--dns-option", "ndots:5",
)  # fmt: skip
"""The resolv.conf settings that the kubelet gives a pod."""


# -- pods -------------------------------------------------------------------------------------------


@dataclass
class Pod:
    """A pod's container, address and volumes."""

    name: str
    network: Network
    flags: list[str]
    """Flags for ``podman run``, excluding the network flags."""
    words: list[str]
    holder: subprocess.Popen[bytes] | None = None
    address: str = ""

    @property
    def container(self) -> str:
        return f"kvnode-test-{os.getpid()}-{self.name}"

    def start(self) -> None:
        """Start the container with a new address, like a recreated pod."""
        self.holder, self.address = self.network.plug()
        words = [word.replace("$(PODIP)", self.address) for word in self.words]
        podman(
            "run", "--detach", "--name", self.container, "--hostname", self.name,
            "--network", f"ns:/proc/{self.holder.pid}/ns/net", *DNS_FLAGS,
            "--no-healthcheck", *self.flags, IMAGE, *words,
        )  # fmt: skip

    def stop(self, grace_s: int = 60) -> int:
        """Send SIGTERM, then SIGKILL after the grace period, and return the exit code."""
        podman("stop", "--time", str(grace_s), self.container, timeout_s=grace_s + 30)
        return self._gone()

    def kill(self) -> None:
        """Kill the container, as if its host had lost power."""
        podman("kill", self.container, check=False)
        self._gone()

    def wait(self, timeout_s: float = HANG_S) -> int:
        """Wait for the container to exit, and return the exit code."""
        return int(podman("wait", self.container, timeout_s=timeout_s).stdout)

    def _gone(self) -> int:
        code = int(podman("inspect", "--format", "{{.State.ExitCode}}", self.container).stdout)
        self.remove()
        return code

    def remove(self) -> None:
        """Remove the container and its namespace, but keep its volumes."""
        podman("rm", "--force", "--time", "0", self.container, check=False)
        if self.holder is not None:
            self.holder.kill()
            self.holder.wait()
            self.holder = None

    def logs(self) -> str:
        done = podman("logs", self.container, check=False)
        return done.stdout + done.stderr

    def execute(self, *words: str, check: bool = True) -> str:
        """Run a command in the container, as ``kubectl exec`` does."""
        done = podman("exec", self.container, *words, check=check)
        return done.stdout

    def http(
        self, path: str, *curl: str, port: int = 8500, scheme: str = "http"
    ) -> tuple[int, str]:
        """Send a request to the pod and return (status, body), or (0, "") without a response."""
        done = self.network.inside(
            str(tool("curl")), "--silent", "--max-time", "20", "--write-out", "\n%{http_code}",
            *curl, f"{scheme}://{self.address}:{port}{path}", check=False,
        )  # fmt: skip
        body, _, status = done.stdout.rpartition("\n")
        return int(status or 0), body

    def is_ready(self) -> bool:
        """Probe readiness without verifying the certificate, as the kubelet does."""
        scheme = "https" if any(word.startswith("--tls-cert") for word in self.words) else "http"
        return self.http("/health/ready", "--insecure", scheme=scheme)[0] == 200


Secrets = Mapping[str, Mapping[str, bytes]]
"""The data of each Secret, by name."""


@dataclass
class World:
    """The sources of a pod's mounts: the release's objects, its Secrets and a volume directory."""

    objects: list[Object]
    folder: Path
    secrets: Secrets = field(default_factory=dict)
    claims: dict[str, Path] = field(default_factory=dict)
    """Directories of named claims. Those of ``volumeClaimTemplates`` are created per pod."""


def flags_of(world: World, pod: str) -> tuple[list[str], list[str]]:
    """Convert a StatefulSet pod to podman's (flags, arguments)."""
    spec = voters(world.objects)["spec"]["template"]["spec"]
    return container_of(world, pod, spec, spec["containers"][0])


def container_of(
    world: World, pod: str, spec: Object, container: Object
) -> tuple[list[str], list[str]]:
    """Convert a container spec to podman's (flags, arguments).

    ConfigMaps and Secrets become directories. The ``data`` volume is owned by root and the ``fsGroup``
    group, as the kubelet would set it. There is no API server, so the credentials directory is empty.
    """
    context, own = spec.get("securityContext", {}), container.get("securityContext", {})
    flags = []
    if "runAsUser" in context:
        flags += ["--user", f"{context['runAsUser']}:{context['runAsGroup']}"]
    if "fsGroup" in context:
        flags += ["--group-add", str(context["fsGroup"])]
    if own.get("readOnlyRootFilesystem"):
        flags += ["--read-only", "--read-only-tmpfs=false"]
    if own.get("capabilities", {}).get("drop") == ["ALL"]:
        flags += ["--cap-drop", "ALL"]
    if own.get("allowPrivilegeEscalation") is False:
        flags += ["--security-opt", "no-new-privileges"]
    known = {"POD_NAME": pod, "PODNAME": pod, "POD_NAMESPACE": "default", "NAMESPACE": "default"}
    # Use the pod name for other ``valueFrom`` variables, such as the pod's UID.
    other = {v["name"]: pod for v in container.get("env", []) if "value" not in v}
    for variable in container.get("env", []):
        if reference := variable.get("valueFrom", {}).get("secretKeyRef"):
            other[variable["name"]] = world.secrets[reference["name"]][reference["key"]].decode()
    for name, value in (other | environment(container, **known)).items():
        flags += ["--env", f"{name}={value}"]
    volumes = {v["name"]: v for v in spec.get("volumes", [])}
    for number, mount in enumerate(container.get("volumeMounts", [])):
        volume = volumes.get(mount["name"], {})
        place = world.folder / pod / f"{number}-{mount['name']}"
        if "persistentVolumeClaim" in volume:
            claim = volume["persistentVolumeClaim"]["claimName"]
            place = world.claims.get(claim, place)
        place.mkdir(parents=True, exist_ok=True)
        if not _fill(world, volume, place) and not mount.get("readOnly"):
            if "fsGroup" in context:
                os.chown(place, 0, context["fsGroup"])
                place.chmod(0o2775)
            else:
                place.chmod(0o777)  # like an NFS provisioner
        mode = "ro" if mount.get("readOnly") else "rw"
        flags += ["--volume", f"{place}:{mount['mountPath']}:{mode}"]
    words = expanded(container, **(other | known | {"PODIP": "$(PODIP)"}))
    if "command" in container:
        first, *rest = container["command"]
        return [*flags, "--entrypoint", first], [*rest, *words]
    return flags, words


def _fill(world: World, volume: Object, place: Path) -> bool:
    """Write a ConfigMap's or Secret's files. Return whether the volume is one of those or projected."""
    if "configMap" in volume:
        config_map = the(world.objects, "ConfigMap", volume["configMap"]["name"])
        for key, text in config_map["data"].items():
            (place / key).write_text(text)
        return True
    if "secret" in volume:
        wanted = volume["secret"]
        paths = {item["key"]: item["path"] for item in wanted.get("items", [])}
        for key, content in world.secrets[wanted["secretName"]].items():
            if not paths or key in paths:
                (place / paths.get(key, key)).write_bytes(content)
        return True
    return "projected" in volume


def run_job(
    world: World, net: Network, name: str, spec: Object, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run a Job's containers in order until one fails, and return the last result."""
    holder, _ = net.plug()
    done = None
    try:
        for container in [*spec.get("initContainers", []), *spec["containers"]]:
            flags, words = container_of(world, name, spec, container)
            for variable, value in variables.items():
                flags += ["--env", f"{variable}={value}"]
            done = podman(
                "run", "--rm", "--no-healthcheck", "--network", f"ns:/proc/{holder.pid}/ns/net",
                *DNS_FLAGS, *flags, IMAGE, *words, check=False, timeout_s=150,
            )  # fmt: skip
            if done.returncode:
                break
    finally:
        holder.kill()
        holder.wait()
    assert done is not None
    return done
