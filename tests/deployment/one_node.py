"""A real single-node Kubernetes: API server, controllers, scheduler, kubelet, proxy and containerd.

``scripts/build_kubernetes.sh`` builds the binaries. They run in their own network, PID and mount
namespaces, which are destroyed with all pods when the test ends. The cluster has a pod network, a DNS
server (``cluster_dns.py``) and static volumes, but no storage provisioner or network policy support.

The version is 1.20, the last that Debian ships as complete source. That is older than the chart
requires, so ``adapted`` patches a copy of the chart.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.deployment import containers
from tests.deployment.charts import CHART
from tests.deployment.cluster_dns import NODE
from tests.deployment.containers import program
from tests.upgrades import released

PROGRAMS = (
    Path(os.environ.get("XDG_CACHE_HOME", str(Path.home() / ".cache"))) / "kvnode" / "kubernetes"
)
SERVER = f"https://{NODE}:6443"
IMAGE = containers.IMAGE
RELEASED = "localhost/kvnode:released"
"""An image with the first release's code and the current image's dependencies."""
VOLUMES = 40


def lacks_kubernetes() -> str:
    """Return the reason that Kubernetes cannot start here, or an empty string."""
    if not (PROGRAMS / "complete").exists():
        return "no API server: `make test-kubernetes` builds one"
    missing = [name for name in ("containerd", "etcd", "runc", "iptables") if not program(name)]
    if missing:
        return f"not installed: {', '.join(missing)}"
    return containers.lacks_containers()


def adapted(chart: Path, original: Path = CHART) -> Path:
    """Copy the chart and patch it to install on Kubernetes 1.20."""
    shutil.copytree(original, chart)
    lines = (chart / "Chart.yaml").read_text()
    (chart / "Chart.yaml").write_text(
        re.sub(r"^kubeVersion: .*$", 'kubeVersion: ">=1.20.0-0"', lines, flags=re.MULTILINE)
    )
    for template in (chart / "templates").rglob("*.yaml"):
        template.write_text(as_of_1_20(template.read_text()))
    return chart


def as_of_1_20(manifest: str) -> str:
    """Change PodDisruptionBudgets and CronJobs to their v1beta1 API versions."""
    manifest = manifest.replace("apiVersion: policy/v1\n", "apiVersion: policy/v1beta1\n")
    return manifest.replace(
        "apiVersion: batch/v1\nkind: CronJob", "apiVersion: batch/v1beta1\nkind: CronJob"
    )


@dataclass
class OneNode:
    """A running cluster. ``directory`` holds its data, logs and volumes."""

    directory: Path
    holder: subprocess.Popen[bytes]
    init: int
    """The host PID of the cluster's init process. The namespaces are destroyed when it exits."""
    started: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    @property
    def kubeconfig(self) -> Path:
        return self.directory / "admin.kubeconfig"

    def enter(self, *words: str) -> list[str]:
        """Wrap a command so that it runs in the cluster's namespaces."""
        spaces = ["--target", str(self.init), "--net", "--pid", "--mount"]
        return [str(program("nsenter")), *spaces, *words]

    def run(self, *words: str, timeout_s: float = 60) -> str:
        done = subprocess.run(
            self.enter(*words), capture_output=True, text=True, check=False, timeout=timeout_s
        )
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def start(self, name: str, *words: str) -> None:
        """Start a component in the cluster and write its output to a log file."""
        with (self.directory / "log" / f"{name}.log").open("wb") as log:
            self.started[name] = subprocess.Popen(
                self.enter(str(program("setpriv")), "--pdeathsig", "KILL", *words),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    def until(self, check: Callable[[], Any], timeout_s: float, what: str) -> Any:
        """Poll ``check`` and return its first true value. Fail early if a component has exited."""
        deadline = time.monotonic() + timeout_s
        while not (found := check()):
            for name, process in self.started.items():
                assert process.poll() is None, f"{name} exited: {self.log_tail(name)}"
            assert time.monotonic() < deadline, f"waited {timeout_s} s for {what}"
            time.sleep(0.3)
        return found

    def log_tail(self, name: str) -> str:
        return (self.directory / "log" / f"{name}.log").read_text(errors="replace")[-2000:]


@contextmanager
def one_node(directory: Path) -> Iterator[OneNode]:
    """Start a cluster with the kvnode image loaded, and stop all its processes on exit."""
    containers.build_image()
    for name in ("log", "pki", "net", "volumes"):
        (directory / name).mkdir()
    made = OneNode(directory, *_namespaces())
    try:
        _network(made)
        _control_plane(made)
        _load_images(made)
        _node(made)
        yield made
    finally:
        # Killing the holder kills the init process, and the kernel then kills all others.
        made.holder.kill()
        made.holder.wait()
        for process in made.started.values():
            process.wait()


def _namespaces() -> tuple[subprocess.Popen[bytes], int]:
    """Start the cluster's init process, which reaps orphans and exits with its holder."""
    wait = "trap : CHLD; while :; do sleep 3600 & wait $!; done"
    holder = subprocess.Popen(
        [str(program("setpriv")), "--pdeathsig", "KILL",
         str(program("unshare")), "--net", "--pid", "--mount", "--fork", "--kill-child", "--mount-proc",
         "sh", "-c", wait],
    )  # fmt: skip
    children = Path(f"/proc/{holder.pid}/task/{holder.pid}/children")

    def shell() -> int:
        """Return the child's PID once it runs the shell, when its ``/proc`` is already mounted."""
        for pid in children.read_text().split():
            if Path(f"/proc/{pid}/comm").read_text() == "sh\n":
                return int(pid)
        return 0

    return holder, int(containers.until(shell, 10, "the init process"))


def _network(made: OneNode) -> None:
    ip = str(program("ip"))
    made.run(ip, "link", "set", "lo", "up")
    # An empty bridge serves as an interface that is always present.
    made.run(ip, "link", "add", "eth0", "type", "bridge")
    made.run(ip, "address", "add", f"{NODE}/24", "dev", "eth0")
    made.run(ip, "link", "set", "eth0", "up")
    made.run(ip, "route", "add", "default", "via", "10.99.0.1")
    made.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.route_localnet=1")
    (made.directory / "resolv.conf").write_text(f"nameserver {NODE}\n")
    (made.directory / "net" / "10-pods.conflist").write_text(
        """{"cniVersion": "0.3.1", "name": "pods", "plugins": [
            {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true, "ipMasq": true,
             "ipam": {"type": "host-local", "dataDir": "%s",
                      "ranges": [[{"subnet": "10.244.0.0/16"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
            {"type": "portmap", "capabilities": {"portMappings": true}}]}"""
        % (made.directory / "addresses")
    )


# -- the control plane ------------------------------------------------------------------------------

USERS = {
    "admin": ("admin", "system:masters"),
    "scheduler": ("system:kube-scheduler", ""),
    "kubelet": ("system:node:node1", "system:nodes"),
    "proxy": ("system:kube-proxy", ""),
}


def _control_plane(made: OneNode) -> None:
    at, pki = made.directory, made.directory / "pki"
    made.run("openssl", "genrsa", "-out", str(pki / "accounts.key"), "2048")
    (pki / "tokens.csv").write_text(
        "".join(f'{key}-token,{user},{key},"{group}"\n' for key, (user, group) in USERS.items())
    )
    made.start(
        "etcd", "etcd", f"--data-dir={at / 'etcd'}", "--listen-client-urls=http://127.0.0.1:2379",
        "--advertise-client-urls=http://127.0.0.1:2379", "--listen-peer-urls=http://127.0.0.1:2380",
    )  # fmt: skip
    key = pki / "accounts.key"
    made.start(
        "apiserver", str(PROGRAMS / "kube-apiserver"), "--etcd-servers=http://127.0.0.1:2379",
        f"--cert-dir={pki}", f"--bind-address={NODE}", f"--advertise-address={NODE}",
        "--service-cluster-ip-range=10.96.0.0/16", f"--token-auth-file={pki / 'tokens.csv'}",
        "--authorization-mode=Node,RBAC", f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}", "--allow-privileged",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--kubelet-preferred-address-types=InternalIP",
    )  # fmt: skip
    made.until((pki / "apiserver.crt").exists, 180, "the API server's certificate")
    for user in USERS:
        (at / f"{user}.kubeconfig").write_text(
            "apiVersion: v1\nkind: Config\ncurrent-context: c\n"
            f'clusters: [{{name: c, cluster: {{server: "{SERVER}", '
            f'certificate-authority: "{pki / "apiserver.crt"}"}}}}]\n'
            f"users: [{{name: u, user: {{token: {user}-token}}}}]\n"
            "contexts: [{name: c, context: {cluster: c, user: u}}]\n"
        )
    ready = made.enter("curl", "--silent", "--insecure", "--max-time", "2", f"{SERVER}/readyz")
    made.until(
        lambda: subprocess.run(ready, capture_output=True, check=False).stdout == b"ok",
        300,
        "the API",
    )
    made.start(
        "controllers", str(PROGRAMS / "kube-controller-manager"),
        f"--kubeconfig={made.kubeconfig}", f"--root-ca-file={pki / 'apiserver.crt'}",
        f"--service-account-private-key-file={key}", "--use-service-account-credentials",
        # on a slow machine, the only instance could lose its lease and exit
        "--leader-elect=false",
    )  # fmt: skip
    made.start(
        "scheduler", str(PROGRAMS / "kube-scheduler"), "--leader-elect=false",
        f"--kubeconfig={at / 'scheduler.kubeconfig'}",
    )  # fmt: skip
    made.start("dns", sys.executable, "-m", "tests.deployment.cluster_dns", str(at))


# -- the node ---------------------------------------------------------------------------------------


def _load_images(made: OneNode) -> None:
    """Start containerd and import the kvnode and pause images."""
    at = made.directory
    (at / "containerd.toml").write_text(f"""
        version = 2
        root = "{at / "containerd"}"
        state = "{at / "containerd-state"}"
        [grpc]
        address = "{at / "containerd.sock"}"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "localhost/pause:1"
        disable_apparmor = true
        restrict_oom_score_adj = true
        [plugins."io.containerd.grpc.v1.cri".cni]
        bin_dir = "/usr/lib/cni"
        conf_dir = "{at / "net"}"
    """)
    made.start("containerd", "containerd", f"--config={at / 'containerd.toml'}")
    made.until((at / "containerd.sock").exists, 30, "containerd")
    pause = at / "pause"
    pause.mkdir()
    shutil.copy(PROGRAMS / "pause", pause)
    (pause / "Dockerfile").write_text(
        'FROM scratch\nCOPY pause /pause\nUSER 65535:65535\nENTRYPOINT ["/pause"]\n'
    )
    containers.podman("build", "--isolation", "chroot", "--tag", "localhost/pause:1", str(pause))
    old = at / "released"
    shutil.copytree(released.tree() / "kvnode", old / "kvnode")
    (old / "Dockerfile").write_text(
        f"FROM {IMAGE}\nCOPY kvnode /released/kvnode\nENV PYTHONPATH=/released PYTHONSAFEPATH=1\n"
        'ENTRYPOINT ["python3", "-m", "kvnode"]\n'
    )
    containers.podman("build", "--isolation", "chroot", "--pull=never", "--tag", RELEASED, str(old))
    for name, image in (
        ("kvnode", IMAGE),
        ("released-kvnode", RELEASED),
        ("pause", "localhost/pause:1"),
    ):
        archive = at / f"{name}.tar"
        save = ["save", "--format", "docker-archive", "--output", str(archive), image]
        containers.podman(*save, timeout_s=300)
        load = [
            "ctr",
            f"--address={at / 'containerd.sock'}",
            "--namespace=k8s.io",
            "images",
            "import",
        ]
        made.run(*load, str(archive), timeout_s=300)
        archive.unlink()


def _node(made: OneNode) -> None:
    at = made.directory
    (at / "kubelet.yaml").write_text(f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: {NODE}
authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
authorization: {{mode: AlwaysAllow}}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
clusterDNS: ["{NODE}"]
clusterDomain: cluster.local
evictionHard: {{}}
imageGCHighThresholdPercent: 100  # never: the images cannot be pulled again
resolvConf: {at / "resolv.conf"}
""")
    made.start(
        "kubelet", str(PROGRAMS / "kubelet"), f"--config={at / 'kubelet.yaml'}",
        f"--kubeconfig={at / 'kubelet.kubeconfig'}", "--hostname-override=node1", f"--node-ip={NODE}",
        "--container-runtime=remote", f"--container-runtime-endpoint=unix://{at / 'containerd.sock'}",
        f"--root-dir={at / 'kubelet'}", f"--cert-dir={at / 'kubelet-pki'}",
    )  # fmt: skip
    made.start(
        "proxy", str(PROGRAMS / "kube-proxy"), f"--kubeconfig={at / 'proxy.kubeconfig'}",
        "--hostname-override=node1", "--cluster-cidr=10.244.0.0/16", "--proxy-mode=iptables",
        "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0",
        "--conntrack-tcp-timeout-close-wait=0",
    )  # fmt: skip


def volumes(made: OneNode) -> str:
    """Return manifests of static volumes without a class, for any claim of up to 1 GiB."""
    found = []
    for number in range(VOLUMES):
        folder = made.directory / "volumes" / str(number)
        folder.mkdir()
        folder.chmod(0o777)
        found.append(
            f"apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: volume-{number}}}\n"
            "spec:\n  capacity: {storage: 1Gi}\n  accessModes: [ReadWriteOnce, ReadWriteMany]\n"
            f"  persistentVolumeReclaimPolicy: Retain\n  hostPath: {{path: {folder}}}\n"
        )
    return "---\n".join(found)
