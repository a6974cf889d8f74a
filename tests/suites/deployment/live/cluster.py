"""Start the Kubernetes of ``kubernetes.sh``, and run commands in it as a user would type them."""

import fcntl
import json
import os
import re
import shutil
import subprocess
import textwrap
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvnode import __version__
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from tests.suites.deployment import containers
from tests.support import released
from tests.support.deployment.charts import ROOT
from tests.support.waiting import block_until

SCRIPT = ROOT / "tests/suites/deployment/kubernetes.sh"
STATE = ROOT / ".cache" / "kubernetes" / "state"
CONTROL = "10.99.0.1"
"""The address of the control plane's network, where ``Namespace.sh`` runs commands."""
IMAGE = f"docker.io/library/kvnode:{__version__}"
PREVIOUS_CHART = released.tree(released.PREVIOUS) / "helm/kvnode"
PREVIOUS_TAG = yaml.safe_load((PREVIOUS_CHART / "Chart.yaml").read_text())["appVersion"]
BELOW_FLOOR_TAG = "0.9.0-dev"
"""A stand-in for an older release: the previous one, limited to the feature level below the floor."""
MODE = os.environ.get("KVNODE_TEST_KUBERNETES", "")
SET = "kv-kvnode"
UPGRADE = "helm upgrade kv helm/kvnode --reset-then-reuse-values --wait"
WITHOUT_HOOKS = "acl.enabled=false,peerSecret.generate=false,versionCheck.enabled=false"
"""Values with which no Job tries the image first, so that a wrong one reaches the pods."""
PATIENCE_S = 900
RESTRICTED = {
    "runAsNonRoot": True, "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
}  # fmt: skip
"""The security context of a container that meets the "restricted" standard."""

_PRELUDE = f"""
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
helm() {{
    case $1 in install | upgrade | test | rollback) set -- "$@" --timeout {PATIENCE_S}s ;; esac
    command "${{HELM:-helm}}" "$@"
}}
"""


@contextmanager
def kubernetes(directory: Path, *, compiled: bool) -> Iterator[None]:
    """Provide a cluster with the working tree's image. One that is already running stays up."""
    containers.build_image(compiled=compiled)
    with ExitStack() as stack:
        if subprocess.run([SCRIPT, "run", "true"], capture_output=True, check=False).returncode:
            stack.callback(subprocess.run, [SCRIPT, "down"], check=True)
            subprocess.run([SCRIPT, "up"], check=True)
        load_images(directory)
        yield


def require_components() -> None:
    """Fail with the log of a component that has exited. Tests would otherwise wait for its pods in vain."""
    done = subprocess.run([SCRIPT, "check"], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.fail(done.stderr, pytrace=False)


def load_images(directory: Path) -> None:
    """Load the images unless the nodes have this build. A cluster can outlive a killed test run."""
    image_id = containers.podman("image", "inspect", "--format={{.Id}}", containers.IMAGE).stdout
    loaded = STATE / "image-id"
    if loaded.exists() and loaded.read_text() == image_id:
        return
    loaded.unlink(missing_ok=True)
    archive = save_images(directory)
    subprocess.run([SCRIPT, "load", archive], check=True)
    archive.unlink()
    loaded.write_text(image_id)


def save_images(directory: Path) -> Path:
    """Build an archive with the current image, the two older ones, and the pods' sandbox image."""
    containers.podman("tag", containers.IMAGE, IMAGE)
    recipes = {"localhost/pause:1": 'ENTRYPOINT ["sleep", "infinity"]\nCMD []'}
    sources = {
        tag: shutil.copytree(released.tree(released.PREVIOUS), directory / "context" / tag)
        for tag in (PREVIOUS_TAG, BELOW_FLOOR_TAG)
    }
    for file, old, new in (
        ("__init__.py", PREVIOUS_TAG, BELOW_FLOOR_TAG),
        (
            "server/core/feature_levels.py",
            "LEVEL: Final = max(RELEASES)",
            f"LEVEL: Final = {LEVEL_FLOOR - 1}",
        ),
    ):
        path = sources[BELOW_FLOOR_TAG] / "kvnode" / file
        path.write_text(edited(path.read_text(), old, new))
    for tag in sources:
        # The release's code runs with the current dependencies.
        recipes[f"docker.io/library/kvnode:{tag}"] = (
            f"COPY {tag}/kvnode /released/kvnode\nENV PYTHONPATH=/released\n"
            "USER 0\nRUN python3 -m compileall -q /released\nUSER 10001:10001"
        )
    for name, recipe in recipes.items():
        (directory / "context" / "Dockerfile").write_text(f"FROM {IMAGE}\n{recipe}\n")
        options = ("--isolation=chroot", "--pull=never", "--format=docker", "--tag", name)
        containers.podman("build", *options, str(directory / "context"), timeout_s=PATIENCE_S)
    archive = directory / "images.tar"
    save = ("save", "--multi-image-archive", "--output", str(archive))
    containers.podman(*save, IMAGE, *recipes, timeout_s=PATIENCE_S)
    return archive


def previous_chart(kv: Namespace, defaults: dict[str, Any]) -> Path:
    """Return the previous chart with other defaults, as ``--reuse-values`` keeps those of an older one."""
    chart = shutil.copytree(PREVIOUS_CHART, kv.directory / "previous/kvnode")
    values = yaml.safe_load((chart / "values.yaml").read_text())
    for section, changes in defaults.items():
        values[section] |= changes
    (chart / "values.yaml").write_text(yaml.safe_dump(values))
    return chart


def blocks(text: str) -> list[str]:
    """Return the indented and the ``sh`` code blocks of Markdown text."""
    found = re.findall(r"(?m)^```sh\n((?s:.*?))^```|(?<=\n\n)((?:    .*\n)+)", text)
    return [textwrap.dedent(fenced or indented) for fenced, indented in found]


def section(page: str, heading: str) -> str:
    """Return the text of a page under ``docs`` from a heading to the next one."""
    parts = re.split(r"(?m)^#+ (.*)$", (ROOT / "docs" / page).read_text())
    return parts[parts.index(heading) + 1]


def guide(heading: str) -> list[str]:
    """Return the code blocks of a section of the Kubernetes guide, whichever of its pages has it."""
    folder = ROOT / "docs/operations"
    pages = [folder / f"{name}.md" for name in ("kubernetes", "upgrades", "alerts")]
    pages += folder.glob("kubernetes/*.md")
    (page,) = (page for page in pages if f"# {heading}\n" in page.read_text())
    return blocks(section(str(page), heading))


def values_in(page: str, heading: str) -> str:
    """Return the YAML block of a section of the Kubernetes guide."""
    text = section(f"operations/kubernetes/{page}.md", heading)
    return str(re.findall(r"```yaml\n((?s:.*?))```", text)[0])


def example(folder: str) -> str:
    """Return the commands in the comment of a kustomization under ``k8s``."""
    text = (ROOT / "k8s" / folder / "kustomization.yaml").read_text()
    return "".join(re.findall(r"(?m)^#   (.*\n)", text))


def edited(text: str, old: str, new: str) -> str:
    """Replace ``old``, which must occur in the text."""
    assert old in text, text
    return text.replace(old, new)


until = partial(block_until, timeout_s=PATIENCE_S)


class Namespace:
    """One test's namespace. It replaces ``kv`` and ``default`` in the commands."""

    def __init__(self, directory: Path) -> None:
        self.name = f"test-{uuid.uuid4().hex[:6]}"
        self.directory = directory
        for name in ("helm", "scripts"):
            (directory / name).symlink_to(ROOT / name)
        shutil.copytree(ROOT / "k8s", directory / "k8s")
        config = yaml.safe_load((STATE / "admin.conf").read_text())
        config["contexts"][0]["context"]["namespace"] = self.name
        (directory / "kubeconfig").write_text(yaml.safe_dump(config))

    def sh(self, commands: str, *, check: bool = True, text: str = "") -> str:
        """Run shell commands until one fails, and return their output and any error message."""
        commands = re.sub(r"(-n|--namespace|grow-volumes.sh) kv\b", rf"\1 {self.name}", commands)
        commands = commands.replace("namespaces/default", f"namespaces/{self.name}")
        # The lock keeps parallel tests off the port.
        for command, port in (("port-forward", 8500), ("proxy", 8001)):
            locked = rf"exec 9>/run/{port}.lock; flock 9\n\g<0>"
            commands = re.sub(rf"(?m)^kubectl .*{command}.* &$", locked, commands)
        done = subprocess.run(
            [SCRIPT, "run", "env", f"KUBECONFIG={self.directory}/kubeconfig",
             "bash", "-eo", "pipefail", "-c", _PRELUDE + commands],
            cwd=self.directory, input=text, capture_output=True, text=True, check=False,
        )  # fmt: skip
        require_components()
        assert done.returncode == 0 or not check, f"{commands}\n{done.stdout}{done.stderr}"
        return done.stdout + (done.stderr if done.returncode else "")

    def edit(self, file: str, old: str, new: str) -> None:
        """Replace text in the test's own copy of a file under ``k8s``."""
        path = self.directory / "k8s" / file
        path.write_text(edited(path.read_text(), old, new))

    def define_kinds(self, group: str, *kinds: str) -> None:
        """Create an operator's kinds, without schemas and without the operator."""
        schema = {
            "openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        }
        for kind in kinds:
            plural = f"{kind.lower()}s"
            self.apply({
                "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
                "metadata": {"name": f"{plural}.{group}"},
                "spec": {
                    "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                    "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
                },
            })  # fmt: skip

    def accepts_value(self, size: int, pod: str = f"{SET}-0") -> bool:
        """Write a value of ``size`` bytes through a pod. Return False if it exceeds that pod's limit."""
        command = f"kubectl exec -i {pod} -- kvnode kv put sized - && echo accepted"
        output = self.sh(command, text="x" * size, check=False)
        assert output.endswith("accepted\n") or re.search("too large|limit", output), output
        return output.endswith("accepted\n")

    def get(self, what: str) -> Any:
        return json.loads(self.sh(f"kubectl get {what} -o json"))

    def apply(self, *objects: dict[str, Any]) -> None:
        self.sh("kubectl apply -f -", text=yaml.safe_dump_all(objects))

    def kvnode(self, command: str, pod: str = f"{SET}-0", *, check: bool = True) -> str:
        """Run a ``kvnode`` command in a pod."""
        return self.sh(f"kubectl exec {pod} -- kvnode {command}", check=check).strip()

    def secret(self, name: str, key: str) -> str:
        return self.sh(f"kubectl get secret {name} -o jsonpath={{.data.{key}}} | base64 -d")

    def app_token(self, name: str = SET) -> str:
        """Return a release's token for applications, or an empty string if it has none."""
        return self.secret(f"{name}-app-token --ignore-not-found", "token")

    @contextmanager
    def cordoned(self, host: str) -> Iterator[None]:
        """Keep new pods off a host. Tests take turns, so that none ends another's cordon."""
        with (STATE / "cordon.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.sh(f"kubectl cordon {host}")
            try:
                yield
            finally:
                self.sh(f"kubectl uncordon {host}")

    @contextmanager
    def unschedulable(self, pod: str) -> Iterator[None]:
        """Delete a pod, and keep it Pending with another pod's anti-affinity, which affects no other test."""
        selector = {"matchLabels": {"statefulset.kubernetes.io/pod-name": pod}}
        apart = [{"labelSelector": selector, "topologyKey": "kubernetes.io/os"}]
        affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}}
        self.start_pod("obstacle", ["sleep", "infinity"], nodeName="node1", affinity=affinity)
        self.sh(f"kubectl delete pod {pod}")
        yield
        self.sh("kubectl delete pod obstacle")

    def leader(self) -> str:
        peers = json.loads(self.kvnode("operator raft list-peers --output json"))
        return str(next(peer["name"] for peer in peers if peer["leader"]))

    def await_members(self, voters: int, readers: int = 0) -> None:
        """Wait until all pods are current and ready, and the Raft configuration has exactly these."""
        expected = {f"{SET}-{n}": True for n in range(voters)}
        expected |= {f"{SET}-read-{n}": False for n in range(readers)}

        def matches() -> bool:
            output = self.kvnode("operator raft list-peers --output json", check=False)
            return output[:1] == "[" and expected == {
                peer["name"]: peer["voter"] for peer in json.loads(output)
            }

        self.await_ready(SET)
        if readers:  # a read replica is also a member while it restarts
            self.await_ready(f"{SET}-read")
        until(matches, f"{voters} voters and {readers} read replicas")

    def await_ready(self, name: str) -> None:
        """Wait until a StatefulSet has exactly its pods, and all are current and ready."""

        def is_ready() -> bool:
            found = self.get(f"statefulset {name}")
            counts = {found["status"].get(f"{kind}Replicas") for kind in ("ready", "updated")}
            return bool(
                found["status"].get("observedGeneration") == found["metadata"]["generation"]
                and counts == {found["status"]["replicas"]} == {found["spec"]["replicas"]}
            )

        until(is_ready, f"the pods of {name}")

    def job_log(self, job: str) -> str:
        """Wait for a Job to succeed, and return its log."""

        def outcome() -> set[str]:
            conditions = self.get(job)["status"].get("conditions", [])
            return {condition["type"] for condition in conditions} & {"Complete", "Failed"}

        result = until(outcome, job)
        log = self.sh(f"kubectl logs {job} --all-containers")
        assert result == {"Complete"}, log
        return log

    def run_cron_job(self, name: str) -> str:
        create = f"kubectl create job --from=cronjob/{name} run-{uuid.uuid4().hex[:6]} -o name"
        return self.job_log(self.sh(create).strip())

    def start_pod(self, name: str, command: list[str], container: Any = None, **spec: Any) -> None:
        """Start a pod of the current image that meets the "restricted" standard."""
        own = {"name": name, "image": IMAGE, "command": command, "securityContext": RESTRICTED}
        spec |= {"containers": [own | (container or {})], "restartPolicy": "Never"}
        spec |= {"terminationGracePeriodSeconds": 1}
        self.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
        self.sh(f"kubectl wait --for=condition=Ready pod/{name} --timeout={PATIENCE_S}s")


class Writer:
    """A process that writes numbered keys through the client Service until it is stopped.

    Without ``token``, it sends the token for applications if the release has one.
    """

    def __init__(self, namespace: Namespace, token: str | None = None, ca_file: str = "") -> None:
        self.namespace = namespace
        token = namespace.app_token() if token is None else token
        address = namespace.get(f"service {SET}")["spec"]["clusterIP"]
        program = Path(__file__).with_name("writer.py")
        self.process = subprocess.Popen(
            [SCRIPT, "run", "python3", program, address, token, ca_file],
            cwd=namespace.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self.acknowledged = self.failed = 0

    def stop(self, pod: str = f"{SET}-0", options: str = "") -> None:
        """Stop writing, and assert that no acknowledged write is lost."""
        output, _ = self.process.communicate()
        self.acknowledged, self.failed = map(int, output.split())
        print(f"{self.acknowledged} writes acknowledged, {self.failed} attempts failed")
        assert self.acknowledged > 0
        self.assert_present(pod, options)

    def assert_present(self, pod: str, options: str = "") -> None:
        exported = self.namespace.kvnode(f"kv export {options} w/", pod)
        stored = {pair["key"] for pair in json.loads(exported)}
        assert {f"w/{number}" for number in range(self.acknowledged)} <= stored
