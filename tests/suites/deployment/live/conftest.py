"""These tests need a real Kubernetes, so only ``make test-kubernetes`` runs them."""

from collections.abc import Generator, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.suites.deployment.containers import lacks_containers
from tests.suites.deployment.live.cluster import MODE, Namespace, kubernetes, until

collect_ignore_glob = [] if MODE else ["test_*.py"]
DEFAULT_CPU_REQUEST = {
    "apiVersion": "v1",
    "kind": "LimitRange",
    "metadata": {"name": "default-cpu-request"},
    "spec": {"limits": [{"type": "Container", "defaultRequest": {"cpu": "50m"}}]},
}
"""Without a request, a container has 2 % of a server's CPU weight, and starves on a busy machine."""


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Run one cluster for all workers. A session fixture would start one in each."""
    if not MODE or session.config.option.collectonly or hasattr(session.config, "workerinput"):
        return (yield)
    assert not lacks_containers()
    with TemporaryDirectory() as images, kubernetes(Path(images), compiled=MODE == "compiled"):
        return (yield)


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Namespace]:
    yield from restricted_namespace(tmp_path)


@pytest.fixture
def second(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Namespace]:
    yield from restricted_namespace(tmp_path_factory.mktemp("second"))


def restricted_namespace(directory: Path) -> Iterator[Namespace]:
    """Provide a namespace that enforces the "restricted" Pod Security Standard."""
    namespace = Namespace(directory)
    namespace.sh(f"kubectl create namespace {namespace.name}")
    label = "pod-security.kubernetes.io/enforce=restricted"
    namespace.sh(f"kubectl label namespace {namespace.name} {label}")
    namespace.apply(DEFAULT_CPU_REQUEST)
    until(lambda: "default" in namespace.sh("kubectl get serviceaccount"), "the service account")
    yield namespace
    # pytest shows this if the test failed.
    print(namespace.sh("kubectl get pods -o wide; kubectl events --types Warning | tail -n 20"))
    logs = "kubectl logs -l '!none' --prefix --tail 5 --ignore-errors"
    print(namespace.sh(logs, check=False))
    namespace.sh(f"kubectl delete namespace {namespace.name} --wait=false")
