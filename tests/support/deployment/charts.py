"""Helpers that run helm and kubectl and parse their output."""

import functools
import pickle
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from scripts.fetch_tools import path_of

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "helm" / "kvnode"
SUITE = ROOT / "tests/suites/deployment"

HELMS = ("helm-3.17", "helm-4")
"""The oldest and newest supported Helm versions."""
KUBECTLS = ("kubectl-1.32", "kubectl-1.37")
KUBERNETES = ("1.27", "1.32", "1.37")
"""The oldest supported Kubernetes version, an intermediate one and the newest."""

CRDS = (
    "monitoring.coreos.com/v1",
    "gateway.networking.k8s.io/v1",
    "cert-manager.io/v1",
    "route.openshift.io/v1",
    "apps/v1/StatefulSet",
)
"""Optional APIs, which have no schemas here. The last entry tells the chart that Helm has a cluster."""

CHOSEN: dict[str, Any] = {"acl": {"enabled": True}, "peerSecret": {"generate": True}}
"""The default protections as explicit values, which the chart requires beside hidden settings."""

Object = dict[str, Any]
COMPONENT = "app.kubernetes.io/component"
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
DUMPER = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
"""The libyaml loader and dumper are about ten times faster, if PyYAML has them."""


def tool(name: str) -> Path:
    """Return a program's path, or skip the test."""
    found = path_of(name)
    if found is None:
        pytest.skip(f"{name} is not installed; run python scripts/fetch_tools.py")
    return found


def run(
    name: str, *arguments: str, input_text: str | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(tool(name)), *arguments], input=input_text, capture_output=True, text=True,
        check=False, timeout=60,
        # Isolate the tool from this machine's repositories, plugins and clusters.
        env={
            "PATH": "/usr/bin:/bin", "HOME": "/nonexistent", "KUBECONFIG": "/nonexistent/config",
            "GOGC": "off",  # the processes are too short-lived to benefit from garbage collection
        },
    )  # fmt: skip


def helm(
    name: str,
    command: Sequence[str],
    values: Mapping[str, Any] | str = "",
    crds: Sequence[str] = CRDS,
) -> subprocess.CompletedProcess[str]:
    """Run one of helm's commands on the chart with these values."""
    text = values if isinstance(values, str) else yaml.safe_dump(dict(values))
    apis = [word for crd in crds for word in ("--api-versions", crd)]
    return run(name, *command, str(CHART), "--values", "-", *apis, input_text=text)


def render(
    name: str,
    values: Mapping[str, Any] | str = "",
    *,
    release: str = "kvnode",
    crds: Sequence[str] = CRDS,
) -> list[Object]:
    """Return the objects of a release, hooks included, sorted by kind and name."""
    text = values if isinstance(values, str) else yaml.safe_dump(dict(values))
    objects: list[Object] = pickle.loads(_rendered(name, text, release, tuple(crds)))
    return objects


@functools.cache
def _rendered(name: str, values: str, release: str, crds: tuple[str, ...]) -> bytes:
    """Render and pickle a release, so that each test gets a copy that it may modify."""
    done = helm(name, ("template", release, "--namespace", "default"), values, crds)
    assert done.returncode == 0, done.stderr
    return pickle.dumps(parsed(done.stdout))


@functools.cache
def kustomized(name: str, folder: str) -> str:
    """Return the output of kustomize for a directory under ``k8s``."""
    done = run(name, "kustomize", str(ROOT / "k8s" / folder))
    assert done.returncode == 0, done.stderr
    return done.stdout


def parsed(text: str) -> list[Object]:
    """Parse a YAML stream, flatten Lists, and sort the objects by kind and name."""
    return sorted(_objects(text), key=lambda o: (o["kind"], o["metadata"]["name"]))


def _objects(text: str) -> Iterator[Object]:
    for document in yaml.load_all(text, LOADER):
        if document is None:
            continue
        if document["kind"] == "List":
            yield from document["items"]
        else:
            yield document


def the(objects: Sequence[Object], kind: str, name: str | None = None) -> Object:
    """Return the one object of that kind (and name)."""
    found = [o for o in objects if o["kind"] == kind and name in {None, o["metadata"]["name"]}]
    assert len(found) == 1, f"{len(found)} of {kind} {name or ''}"
    return found[0]


def pod_specs(objects: Sequence[Object]) -> Iterator[tuple[str, Object]]:
    """Yield (owner, pod spec) for every workload."""
    for o in objects:
        name = f"{o['kind']}/{o['metadata']['name']}"
        if o["kind"] == "Pod":
            yield name, o["spec"]
        elif o["kind"] in {"StatefulSet", "Job", "Deployment"}:
            yield name, o["spec"]["template"]["spec"]
        elif o["kind"] == "CronJob":
            yield name, o["spec"]["jobTemplate"]["spec"]["template"]["spec"]


def voters(objects: Sequence[Object]) -> Object:
    """Return the voters' StatefulSet. One without a component label counts as the voters'."""
    return the(
        [o for o in objects if labels_of(o).get(COMPONENT, "server") == "server"], "StatefulSet"
    )


def labels_of(o: Object) -> Object:
    """Return an object's labels."""
    return dict(o["metadata"].get("labels") or {})


def environment(container: Object, **known: str) -> dict[str, str]:
    """Return ``known`` and a container's literal variables, with references to earlier ones expanded."""
    values = dict(known)
    for variable in container.get("env", []):
        if "value" in variable:
            value = re.sub(r"\$\((\w+)\)", lambda m: values.get(m[1], m[0]), variable["value"])
            values.setdefault(variable["name"], value)
    return values


def expanded(container: Object, **known: str) -> list[str]:
    """Return a container's arguments with ``$(NAME)`` expanded, as the kubelet does."""
    values = environment(container, **known)
    return [
        re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], argument)
        for argument in container.get("args", [])
    ]


@functools.cache
def _validation() -> Any:
    """Return ``kubernetes_validate.utils`` with a cache, so that it reads each schema file once."""
    from kubernetes_validate import utils

    utils.schema_contents = functools.cache(utils.schema_contents)
    return utils


@functools.cache
def _first_error(text: str, version: str) -> str:
    validation = _validation()
    try:
        validation.validate(yaml.load(text, LOADER), version, strict=True)
    except validation.SchemaNotFoundError:
        return "no such kind in this version"
    except validation.ValidationError as error:
        return f"{'.'.join(map(str, error.path))}: {error.message}"
    return ""


def schema_errors(objects: Sequence[Object], version: str) -> list[str]:
    """Return the errors from strict validation against the Kubernetes schemas, skipping CRDs."""
    found = []
    for o in objects:
        if o["apiVersion"] in CRDS:
            continue
        error = _first_error(yaml.dump(o, Dumper=DUMPER), version)
        if error:
            found.append(f"{o['kind']}/{o['metadata']['name']} on {version}: {error}")
    return found
