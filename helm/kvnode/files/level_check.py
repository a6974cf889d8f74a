"""Fail if this image is too old for the chart, or if the release's pods cannot be replaced one at a time.

The check needs evidence: the report of a pod or, without any report, the tag of the pods' image. Otherwise it
passes, because the upgrade may be what repairs the pods.
It uses only the standard library, because the values may pin the image of any release.

The argument is the release's description in JSON: see ``Release``.
"""

import http.client
import json
import os
import re
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from kvnode import __version__

LEVEL_FLOOR = 7
FLOOR_VERSION = (0, 8)
"""The first version that supports the floor."""
RAISING_VERSION = (0, 10)
"""The first version whose leader raises the level to the floor by itself."""
TIMEOUT_S = 10
REJECTED = 3
"""The exit code that the Job does not retry."""


class Release(NamedTuple):
    """The release as it will be after the upgrade."""

    name: str
    namespace: str
    fullname: str
    """The name of the voters' StatefulSet and of the client Service."""
    replicas: int
    is_ephemeral: bool
    data_dir: str
    headless_services: list[str]
    port: int
    deployed_image: str
    """The voters' image before the upgrade. Empty without ``lookup``."""


class Report(NamedTuple):
    """What one pod knows about the cluster's feature level."""

    level: int
    """A follower's level may be outdated, but is never too high."""
    old_members: dict[str, str]
    """The versions of the running members that do not support the floor, by name."""
    awaits_finalization: bool
    """Whether this pod is the leader, and would stay below the floor."""


def parse_version(version: str) -> tuple[int, ...]:
    """Return the major and the minor number of a version."""
    return tuple(int(number) for number in re.findall(r"\d+", version)[:2])


def pod_addresses(release: Release) -> list[str]:
    """Return the IP addresses of the voters and read replicas, whether or not they are ready."""
    addresses = set()
    for service in release.headless_services:
        try:
            records = socket.getaddrinfo(service, release.port, type=socket.SOCK_STREAM)
        except OSError:
            continue  # a Service without pods has no records
        addresses |= {str(record[4][0]) for record in records}
    return sorted(addresses)


def request_report(release: Release, address: str, ca_file: str, token: str) -> Report:
    """Query a pod, over TLS if there is a CA file."""
    connection = http.client.HTTPConnection(address, release.port, timeout=TIMEOUT_S)
    try:
        if ca_file:
            context = ssl.create_default_context(cafile=ca_file)
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # it rejects many private CAs
            if certificate := os.environ.get("CONSUL_CLIENT_CERT"):
                context.load_cert_chain(certificate, os.environ["CONSUL_CLIENT_KEY"])
            connection.connect()
            connection.sock = context.wrap_socket(connection.sock, server_hostname=release.fullname)
        connection.request("GET", "/upgrade", headers={"X-Consul-Token": token} if token else {})
        response = connection.getresponse()
        body = response.read()
    finally:
        connection.close()
    node = response.getheader("X-Kvnode-Node")
    if node and response.status == http.client.NOT_FOUND:
        return Report(0, {node: "0.1.0"}, False)  # all later versions have the route
    if response.status != http.client.OK:
        raise ValueError(f"status {response.status}: {body[:200].decode(errors='replace')}")
    return parse_report(node, json.loads(body))


def parse_report(node: str | None, status: Any) -> Report:
    """Convert a node's response to ``GET /upgrade``."""
    members = [each for each in status["members"] if each["connected"] and each["version"]]
    old_members = {each["name"]: each["version"] for each in members if each["level"] < LEVEL_FLOOR}
    awaits_finalization = status["level"] < LEVEL_FLOOR and any(
        each["leader"] and each["name"] == node and parse_version(each["version"]) < RAISING_VERSION
        for each in members
    )
    return Report(status["level"], old_members, awaits_finalization)


def query_pod(release: Release, address: str) -> Report | None:
    """Return a pod's report, or None after logging why there is none."""
    ca_file = os.environ.get("CONSUL_CACERT", "")
    attempts = [(ca_file, os.environ.get("CONSUL_HTTP_TOKEN", ""))]
    if ca_file:
        # This upgrade may be the one that enables TLS. The token must not be sent in plaintext.
        attempts.append(("", ""))
    errors = []
    for attempt in attempts:
        try:
            return request_report(release, address, *attempt)
        except (OSError, ValueError, http.client.HTTPException) as error:
            errors.append(error)
    sys.stderr.write(f"the pod at {address} did not report its feature level: {errors[0]}\n")
    return None


def procedure(release: Release, version: str) -> str:
    """Return the steps that upgrade a release without running two versions together."""
    kubectl = f"kubectl -n {release.namespace}"
    upgrade = (
        f"helm upgrade {release.name} helm/kvnode -n {release.namespace} --reset-then-reuse-values"
    )
    pods = (
        f"app.kubernetes.io/instance={release.name},app.kubernetes.io/component in (server,reader)"
    )
    start = f"{upgrade} --set replicas={release.replicas}"
    # The pods of the first two charts have no writable /tmp.
    env = f"env TMPDIR={release.data_dir} " if parse_version(version) < (0, 3) else ""
    save = f"{kubectl} exec {release.fullname}-0 -- {env}kvnode snapshot save -"
    commands = [
        # A second attempt must not truncate the snapshot, which may be the only copy of the data by then.
        f"(set -C; {save} > before-upgrade.snap)",
        f"{upgrade} --set replicas=0",
        f"{kubectl} delete pod -l '{pods}'",
    ]
    if release.is_ephemeral:
        summary = (
            "The storage is ephemeral, so stopping the pods DELETES THE DATA. Stop all writers, "
            "save a snapshot, stop all pods, and restore the snapshot into the new version"
        )
        commands += [
            f"{start} --set settings.await_restore=true --no-hooks",
            f"{kubectl} rollout status statefulset {release.fullname}",
            f"{kubectl} exec -i {release.fullname}-0 -- kvnode snapshot restore - < before-upgrade.snap",
            f"{upgrade} --set settings.await_restore=false --wait",
        ]
    else:
        summary = "Save a snapshot, stop all pods, and start the new version on their volumes"
        commands.append(f"{start} --wait")
    return "\n".join([
        f"{summary}:\n",
        " &&\n".join(f"    {command}" for command in commands),
        "\nAdd this upgrade's own options, such as the image, to the first helm command. Also stop any "
        "agents outside the release. After an interruption, continue with the command that did not finish. "
        "See docs/operations/upgrades.md#upgrade-from-an-older-release.",
    ])  # fmt: skip


def image_problem() -> str:
    """Return the reason why the chart cannot run this image, or an empty string."""
    if parse_version(__version__) >= FLOOR_VERSION:
        return ""
    return (
        f"The values select the image of kvnode {__version__}, which is too old for this chart. "
        "Change or remove image.tag and image.digest, or use the chart of that version."
    )


def cluster_problem(release: Release) -> str:
    """Return the reason why a rolling upgrade would stall, and the remedy, or an empty string."""
    if not release.replicas:
        return ""  # stopping all pods is the remedy
    addresses = pod_addresses(release)
    with ThreadPoolExecutor(32) as pool:
        responses = pool.map(lambda address: query_pod(release, address), addresses)
    reports = [report for report in responses if report]
    tag = re.search(r":v?(\d+\.\d+\.\d+)[^:/]*\Z", release.deployed_image.partition("@")[0])
    if addresses and not reports and tag and parse_version(tag[1]) < FLOOR_VERSION:
        return (
            f"A rolling upgrade needs feature level {LEVEL_FLOOR}. No pod reported its level, and their "
            f"image's tag names kvnode {tag[1]}.\n" + procedure(release, tag[1])
        )
    if any(report.level >= LEVEL_FLOOR for report in reports):
        return ""
    if old_members := [member for report in reports for member in report.old_members.items()]:
        name, version = min(old_members)
        return (
            f"A rolling upgrade needs feature level {LEVEL_FLOOR}, but {name} runs kvnode {version}.\n"
            + procedure(release, version)
        )
    for report in reports:
        if report.awaits_finalization:
            return (
                f"A rolling upgrade needs feature level {LEVEL_FLOOR}, but the cluster is at level "
                f"{report.level}, because its last upgrade was not finalized. Finalize it, which "
                "rules out a rollback to the version before, and repeat this upgrade:\n\n"
                f"    kubectl -n {release.namespace} exec {release.fullname}-0 -- "
                "kvnode operator upgrade finalize\n\n"
                "If that names an unreachable member, start or remove it first."
            )
    sys.stderr.write("the cluster's feature level is unknown, so it was not checked\n")
    return ""


if problem := image_problem() or cluster_problem(Release(**json.loads(sys.argv[1]))):
    sys.stderr.write(f"{problem}\nNo pod was changed.\n")
    sys.exit(REJECTED)
