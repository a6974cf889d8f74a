"""The API server's validation rules that its schemas do not express.

Modeled on Kubernetes' ``pkg/apis/*/validation``. The rules cover names, labels, quantities, ports,
mutually exclusive fields, and duplicate list entries, which server-side apply rejects.
"""

import ipaddress
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from tests.support.deployment.charts import Object, pod_specs

_LABEL = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?"
DNS_LABEL = re.compile(rf"(?!.{{64}}){_LABEL}")
SERVICE_NAME = re.compile(r"(?!.{64})[a-z]([-a-z0-9]*[a-z0-9])?")
SUBDOMAIN = re.compile(rf"(?!.{{254}}){_LABEL}(\.{_LABEL})*")
LABEL_VALUE = re.compile(r"(?!.{64})(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?")
KEY = re.compile(
    rf"((?!.{{254}}/){_LABEL}(\.{_LABEL})*/)?(?![^/]{{64}})([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]"
)
PORT_NAME = re.compile(r"(?!.{16})(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")
CONFIG_KEY = re.compile(r"(?!.{254})(?!\.\.?$)[-._a-zA-Z0-9]+")
VARIABLE = re.compile(r"[-._a-zA-Z][-._a-zA-Z0-9]*")
QUANTITY = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)([eE]-?[0-9]+|[numkMGTPE]|[KMGTPE]i)?")
FACTORS = {"n": 1e-9, "u": 1e-6, "m": 1e-3, "k": 1e3} | {
    letter + i: (1024 if i else 1000) ** power
    for power, letter in enumerate("KMGTPE", 1)
    for i in ("", "i")
}

NAMES = {"Service": SERVICE_NAME, "Job": DNS_LABEL, "Pod": DNS_LABEL}
NAME_LENGTHS = {"StatefulSet": 52, "CronJob": 52}
"""Kubernetes adds 11 characters to these names to form a pod label or a Job name."""
ONCE = {
    "env": ("name",),
    "volumes": ("name",),
    "volumeMounts": ("mountPath",),
    "volumeClaimTemplates": ("metadata",),
    "imagePullSecrets": ("name",),
    "topologySpreadConstraints": ("topologyKey", "whenUnsatisfiable"),
    "hostAliases": ("ip",),
    "parentRefs": ("name", "namespace", "sectionName"),
}
"""The fields that must be unique among the entries of each list."""

Problems = Iterator[str]


def problems(objects: Sequence[Object]) -> list[str]:
    """Return the validation errors, each prefixed with its object."""
    found = []
    for o in objects:
        name = f"{o['kind']}/{o['metadata']['name']}"
        checks = [_metadata(o), _everywhere(o, ""), BY_KIND.get(o["kind"], _nothing)(o)]
        found += [f"{name}: {problem}" for check in checks for problem in check]
    found += [f"{owner}: {problem}" for owner, spec in pod_specs(objects) for problem in _pod(spec)]
    names = Counter(
        (o["kind"], o["metadata"].get("namespace"), o["metadata"]["name"]) for o in objects
    )
    return found + [f"{key} occurs {times} times" for key, times in names.items() if times > 1]


def amount(quantity: Any) -> float:
    """Convert a quantity to a number, or to NaN if it is invalid."""
    found = QUANTITY.fullmatch(str(quantity))
    if found is None:
        return float("nan")
    unit = found[2] or ""
    return (
        float(found[1] + unit)
        if unit[1:] and unit[0] in "eE" and unit != "Ei"
        else float(found[1]) * FACTORS.get(unit, 1)
    )


def _nothing(_: Object) -> Problems:
    yield from ()


def _metadata(o: Object) -> Problems:
    name, kind = o["metadata"]["name"], o["kind"]
    if not NAMES.get(kind, SUBDOMAIN).fullmatch(name) or len(name) > NAME_LENGTHS.get(kind, 253):
        yield f"the name is not allowed, {len(name)} characters"


def _everywhere(value: Any, at: str) -> Problems:
    """Recursively check the fields that have the same meaning in any object."""
    if isinstance(value, list):
        key = at.rpartition(".")[2]
        if key in ONCE:
            keys = Counter(json.dumps([entry.get(field) for field in ONCE[key]]) for entry in value)
            yield from (f"{at}: {entry} twice" for entry, times in keys.items() if times > 1)
        for number, entry in enumerate(value):
            yield from _everywhere(entry, f"{at}[{number}]")
    if not isinstance(value, dict):
        return
    for key, inner in value.items():
        here = f"{at}.{key}"
        if key in {"labels", "matchLabels", "nodeSelector", "annotations"} and isinstance(
            inner, dict
        ):
            yield from (f"{here}: key {name!r}" for name in inner if not KEY.fullmatch(name))
            for name, text in inner.items():
                if not isinstance(text, str):
                    yield f"{here}.{name}: {text!r} is not a string"
                elif key != "annotations" and not LABEL_VALUE.fullmatch(text):
                    yield f"{here}.{name}: {text!r} is not a valid label"
        elif key in {"requests", "limits"} and isinstance(inner, dict):
            yield from (f"{here}.{n}: {q!r}" for n, q in inner.items() if not amount(q) >= 0)
        else:
            yield from _everywhere(inner, here)
    if {"requests", "limits"} <= value.keys():
        for name in value["requests"].keys() & value["limits"].keys():
            if amount(value["requests"][name]) > amount(value["limits"][name]):
                yield f"{at}.requests.{name}: above the limit"


def _pod(spec: Object) -> Problems:
    containers = [*spec.get("initContainers", []), *spec["containers"]]
    names = Counter(container["name"] for container in containers)
    yield from (f"container {name} twice" for name, times in names.items() if times > 1)
    yield from (f"container {name!r}" for name in names if not DNS_LABEL.fullmatch(name))
    if spec.get("dnsPolicy") == "None" and not spec.get("dnsConfig", {}).get("nameservers"):
        yield "dnsPolicy None needs nameservers"
    for container in containers:
        where = container["name"]
        for variable in container.get("env", []):
            if not VARIABLE.fullmatch(variable["name"]):
                yield f"{where}: variable {variable['name']!r}"
            if not isinstance(variable.get("value", ""), str):
                yield f"{where}: {variable['name']} is not a string"
            if "value" in variable and "valueFrom" in variable:
                yield f"{where}: {variable['name']} has two values"
        ports = [(p["containerPort"], p.get("protocol", "TCP")) for p in container.get("ports", [])]
        if len(set(ports)) < len(ports):
            yield f"{where}: a port twice"
        for kind in ("livenessProbe", "startupProbe"):
            if container.get(kind, {}).get("successThreshold", 1) != 1:
                yield f"{where}: {kind}.successThreshold must be 1"


def _mounts(o: Object) -> Problems:
    """Check that every mount refers to a volume or a claim template."""
    spec = o["spec"]["template"]["spec"]
    there = {volume["name"] for volume in spec.get("volumes") or []}
    there |= {claim["metadata"]["name"] for claim in o["spec"].get("volumeClaimTemplates") or []}
    for container in [*spec.get("initContainers", []), *spec["containers"]]:
        for mount in container.get("volumeMounts") or []:
            if mount["name"] not in there:
                yield f"{container['name']}: no volume {mount['name']}"


def _stateful(o: Object) -> Problems:
    spec = o["spec"]
    if (
        not spec["selector"]["matchLabels"].items()
        <= spec["template"]["metadata"]["labels"].items()
    ):
        yield "the selector does not match the pods"
    if not SERVICE_NAME.fullmatch(spec["serviceName"]):
        yield f"serviceName {spec['serviceName']!r}"
    if (
        spec["updateStrategy"]["type"] != "RollingUpdate"
        and "rollingUpdate" in spec["updateStrategy"]
    ):
        yield "rollingUpdate belongs to RollingUpdate"
    yield from _mounts(o)


def _service(o: Object) -> Problems:
    spec = o["spec"]
    kind, ports = spec.get("type", "ClusterIP"), spec["ports"]
    for key in ("name", "port", "nodePort"):
        # UDP and TCP may use the same port number.
        protocols = [port.get("protocol", "TCP") if key != "name" else "" for port in ports]
        pairs = zip(ports, protocols, strict=True)
        given = Counter((port[key], protocol) for port, protocol in pairs if key in port)
        yield from (f"{key} {value} twice" for (value, _), times in given.items() if times > 1)
    for port in ports:
        if not PORT_NAME.fullmatch(port.get("name", "" if len(ports) > 1 else "a")):
            yield f"the port's name {port.get('name')!r}"
        if not 1 <= port["port"] <= 65535:
            yield f"port {port['port']}"
        if "nodePort" in port and (kind == "ClusterIP" or not 30000 <= port["nodePort"] <= 32767):
            yield f"nodePort {port['nodePort']} of a {kind}"
    only_balancer = ("loadBalancerClass", "loadBalancerSourceRanges", "loadBalancerIP")
    if kind != "LoadBalancer":
        yield from (f"{key} of a {kind}" for key in only_balancer if key in spec)
    if kind == "ClusterIP" and "externalTrafficPolicy" in spec:
        yield "externalTrafficPolicy of a ClusterIP"
    if kind != "ClusterIP" and spec.get("clusterIP") == "None":
        yield f"headless and {kind}"
    families = spec.get("ipFamilies", [])
    if len(set(families)) < len(families) or (
        len(families) > 1 and spec.get("ipFamilyPolicy", "SingleStack") == "SingleStack"
    ):
        yield f"ipFamilies {families} with {spec.get('ipFamilyPolicy')}"
    for cidr in spec.get("loadBalancerSourceRanges", []):
        yield from _cidr(cidr)


def _cidr(text: str) -> Problems:
    try:
        ipaddress.ip_network(text)
    except ValueError as error:
        yield str(error)


def _policy(o: Object) -> Problems:
    for rule in [*o["spec"].get("ingress", []), *o["spec"].get("egress", [])]:
        for peer in [*rule.get("from", []), *rule.get("to", [])]:
            if "ipBlock" in peer:
                yield from _cidr(peer["ipBlock"]["cidr"])
                if len(peer) > 1:
                    yield "ipBlock and a selector in one peer"


def _ingress(o: Object) -> Problems:
    for rule in o["spec"]["rules"]:
        if not SUBDOMAIN.fullmatch(rule["host"].removeprefix("*.")) or re.fullmatch(
            r"[0-9.]+", rule["host"]
        ):
            yield f"host {rule['host']!r}"


def _config_map(o: Object) -> Problems:
    for key, text in (o.get("data") or {}).items():
        if not CONFIG_KEY.fullmatch(key) or not isinstance(text, str):
            yield f"data {key!r}"


def _scaler(o: Object) -> Problems:
    if not 1 <= o["spec"]["minReplicas"] <= o["spec"]["maxReplicas"]:
        yield "minReplicas above maxReplicas, or 0"


def _budget(o: Object) -> Problems:
    if {"minAvailable", "maxUnavailable"} <= o["spec"].keys():
        yield "minAvailable and maxUnavailable"


BY_KIND: dict[str, Callable[[Object], Problems]] = {
    "StatefulSet": _stateful,
    "Job": _mounts,
    "CronJob": lambda o: _mounts(o["spec"]["jobTemplate"]),
    "Service": _service,
    "NetworkPolicy": _policy,
    "Ingress": _ingress,
    "ConfigMap": _config_map,
    "HorizontalPodAutoscaler": _scaler,
    "PodDisruptionBudget": _budget,
}
