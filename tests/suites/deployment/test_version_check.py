"""The version check's Job rejects the settings that would stop its image's node, and no others."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kvnode.cli.cluster.version_check import data_problem
from kvnode.server.core.feature_levels import LEVEL
from tests.support import released
from tests.support.deployment.charts import CHOSEN, Object, render, the

pytestmark = pytest.mark.integration

Values = dict[str, Any]
TOO_LARGE: Values = {"settings": {"value_bytes_max": "1Gi"}}
CONFLICT: Values = {"settings": {"heartbeat_ms": 5000}}
"""A longer election timeout from another source would resolve it."""
SECRET = {"secretKeyRef": {"name": "own", "key": "value"}}
HIDDEN_SOURCES: list[Values] = [
    {"extraEnv": [{"name": "CONSUL_CONFIG_DIR", "value": "/own"}]},
    {"extraEnvFrom": [{"configMapRef": {"name": "own"}}]},
    {"extraEnv": [{"name": "KVNODE_ELECTION_TIMEOUT_MS", "valueFrom": SECRET}]},
    {
        "extraEnv": [{"name": "OWN", "valueFrom": SECRET}],
        "extraArgs": ["--election-timeout-ms=$(OWN)"],
    },
    {"extraVolumeMounts": [{"name": "own", "mountPath": "/consul/config"}]},
]


def check(directory: Path, values: Values, version: str = "", **variables: str) -> tuple[int, str]:
    """Run the Job's command with a release, against a cluster that has no quorum."""
    objects = render("helm-4", CHOSEN | values)
    return run_job(directory, objects, version, **variables)


def run_job(
    directory: Path, objects: list[Object], version: str, **variables: str
) -> tuple[int, str]:
    pod = the(objects, "Job", "kvnode-version-check")["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    *program, script, mount = container["command"]
    assert "$$" not in script, "the kubelet would reduce it to one dollar sign"
    for item in pod["spec"]["volumes"][0]["downwardAPI"]["items"]:
        text = pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]]
        (directory / item["path"]).write_text(text.replace(mount, str(directory)))
    # -P keeps the checkout from shadowing an earlier release.
    (directory / "kvnode").write_text(f'#!/bin/sh\nexec {sys.executable} -P -m kvnode "$@"\n')
    (directory / "kvnode").chmod(0o755)
    environment = released.ambient(version) if version else dict(os.environ)
    path = os.pathsep.join([str(directory), str(Path(sys.executable).parent), os.defpath])
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = {"KVNODE_HTTP_ADDR": f"127.0.0.1:{closed.getsockname()[1]}"}
        done = subprocess.run(
            [*program, script, directory], capture_output=True, text=True, check=False,
            env=environment | address | variables | {"PATH": path},
        )  # fmt: skip
    assert "Traceback" not in done.stderr, done.stderr
    return done.returncode, done.stderr


def test_image_validates_the_settings(tmp_path: Path) -> None:
    code, output = check(tmp_path, TOO_LARGE)
    assert code == 1
    assert "value_bytes_max" in output
    assert "No pod was changed" in output
    valid = {"settings": {"value_bytes_max": "1MiB"}, "tls": {"enabled": True}}
    assert "older than the chart" not in output
    assert check(tmp_path, valid)[0] == 0


def test_image_that_is_older_than_the_chart_is_named(tmp_path: Path) -> None:
    code, output = check(tmp_path, {}, released.PREVIOUS)
    assert code == 1
    assert "The image is older than the chart" in output


@pytest.mark.parametrize(("level", "is_rejected"), [(LEVEL, False), (LEVEL + 1, True)])
def test_data_of_a_later_level_is_rejected(level: int, is_rejected: bool) -> None:
    kv = mock.AsyncMock()
    kv.requester.request.return_value.body = b'{"level": %d}' % level
    cluster = mock.Mock(call=lambda call: asyncio.run(call(kv)))
    assert ("cannot open the data" in data_problem(cluster)) is is_rejected


def test_upgrade_that_creates_the_certificate_passes(tmp_path: Path) -> None:
    missing = str(tmp_path / "ca.crt")
    variables = {"CONSUL_CACERT": missing, "CONSUL_HTTP_SSL": "true"}
    code, output = check(tmp_path, {"tls": {"enabled": True}}, **variables)
    assert code == 0
    assert f"not checked: {missing}" in output


@pytest.mark.parametrize(
    ("values", "error"),
    [
        (CONFLICT, "--election-timeout-ms"),
        (CONFLICT | {"acl": {"enabled": True}, "tls": {"enabled": True}}, "--election-timeout-ms"),
        ({"extraArgs": ["--log-levle=debug"]}, "no such flag"),
        ({"extraArgs": ["--log-levle=debug"]} | HIDDEN_SOURCES[0], "no such flag"),
        ({"extraArgs": ["--retry-join=a:b"]}, "a:b"),
        ({"extraEnv": [{"name": "KVNODE_LOG_LEVEL", "value": "loud"}]}, "KVNODE_LOG_LEVEL"),
        (
            {"extraEnv": [{"name": "OWN", "value": "loud"}], "extraArgs": ["--log-level=$(OWN)"]},
            "loud",
        ),
    ],
)
def test_error_in_any_visible_source_is_rejected(
    tmp_path: Path, values: Values, error: str
) -> None:
    code, output = check(tmp_path, values)
    assert code == 1
    assert error in output


@pytest.mark.parametrize("source", HIDDEN_SOURCES)
def test_hidden_source_excuses_a_conflict_but_not_an_invalid_value(
    tmp_path: Path, source: Values
) -> None:
    code, output = check(tmp_path, CONFLICT | source)
    assert code == 0
    assert "warning" in output
    assert check(tmp_path, TOO_LARGE | source)[0] == 1


@pytest.mark.parametrize(
    "values",
    [
        {"acl": {"enabled": True}, "tls": {"enabled": True}, "dnsService": {"enabled": True}},
        CONFLICT | {"extraArgs": ["--election-timeout-ms=20000"]},
        TOO_LARGE | {"extraVolumes": [{"name": "settings", "configMap": {"name": "own"}}]},
        {"extraArgs": ["--peer-secret-file=/own/secret"]},
        {"extraArgs": ['--hcl=service { port = "no number" }']},
        {"extraEnv": [{"name": "CONSUL_BIND_INTERFACE", "value": "net1"}]},
    ],
)
def test_settings_with_which_a_node_can_start_pass(tmp_path: Path, values: Values) -> None:
    code, output = check(tmp_path, values)
    assert code == 0, output


def test_variables_of_the_image_or_the_job_cause_no_rejection(tmp_path: Path) -> None:
    assert check(tmp_path, CONFLICT, KVNODE_ELECTION_TIMEOUT_MS="20000")[0] == 0
    assert check(tmp_path, {}, KVNODE_LOG_LEVEL="loud")[0] == 0


def test_setting_that_the_image_does_not_know_passes(tmp_path: Path) -> None:
    assert check(tmp_path, {"extraArgs": ["--hcl=newer_setting = 60"]})[0] == 0


def test_open_peer_port_with_acls_is_rejected(tmp_path: Path) -> None:
    values = {"acl": {"enabled": True}, "extraArgs": ["--peer-secret-file="]}
    code, output = check(tmp_path, values)
    assert (code, "the peer port" in output) == (1, True), output
