"""The conditions of a node whose changed files are unusable, and what they must leave alone."""

import shutil
from pathlib import Path

import pytest

from kvnode.common.diagnosis import Diagnosis, analyze
from kvnode.common.net.documents.nodes import parse_nodes
from kvnode.server.agent.rejected_files import describe_rejections, start_errors
from kvnode.server.config import SettingError, load
from tests.support.certificates import HOSTS, Files, files
from tests.support.processes import LONG_TIMEOUTS, Node, running_cluster

__all__ = ["files"]

SECRET = "hunter2-0123456789abcdef"
FLAGS = [*LONG_TIMEOUTS, "--dns-port=-1"]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.hcl", f"ui = true\n{SECRET}\n"),
        ("a.hcl", f'encrypt =\nui = true\n"{SECRET}"\n'),
        ("a.toml", f'tls_key_file = "-----BEGIN\\n{SECRET}"'),
        ("a.toml", f'log_level = "it\'s {SECRET}"\nui = "{SECRET}"'),
        ("a.json", f'{{"datacenter": {{"token": "{SECRET}"}}}}'),
        ("a.json", f'{{"encrypt": {SECRET}}}'),
    ],
)
def test_message_names_the_file_but_no_misplaced_secret(
    tmp_path: Path, name: str, text: str
) -> None:
    (tmp_path / name).write_text(text)
    with pytest.raises(SettingError) as raised:
        load(["--data-dir=d", f"--config-file={tmp_path / name}"], {})
    message = describe_rejections([str(raised.value)], [])
    assert str(tmp_path / name) in message
    assert "hunter2" not in message
    assert "\n" not in message


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("--retry-join=a:0", "retry-join"),
        ("--peer-secret-file=/missing/new", "--peer-secret-file: cannot read it: No such file"),
        ("--value-bytes-max=1MiB", ""),
        ("--hcl=service { port = 1 }", ""),  # a node starts despite an invalid service
    ],
)
def test_settings_that_a_reload_does_not_apply_are_checked(change: str, error: str) -> None:
    flags = ["--data-dir=d", "--peer-secret-file=/missing/in-use"]
    errors = start_errors(load(flags, {}).config, load([*flags, change], {}))
    assert [error in each for each in errors] == [True] * bool(error)


@pytest.mark.parametrize(
    ("change", "host", "is_reported"),
    [
        ("--tls-cert-file={renewed}", "n1", True),
        ("--tls-server-name=other", "n1", True),
        ("--tls-server-name=other", "", False),  # the node is its cluster's only member
        ("--tls-server-name=old", "n1", False),
    ],
)
def test_new_path_or_name_must_satisfy_the_peers(
    tmp_path: Path, files: Files, change: str, host: str, is_reported: bool
) -> None:
    files.issue(hosts=("old",))
    renewed = shutil.copy(files.cert, tmp_path / "renewed.crt")
    flags = ["--data-dir=d", f"--tls-cert-file={files.cert}", f"--tls-key-file={files.key}"]
    flags += [f"--tls-ca-file={files.ca}", "--tls-server-name=server.kvnode"]
    loaded = load([*flags, change.format(renewed=renewed)], {})
    errors = start_errors(load(flags, {}).config, loaded, host)
    assert ["which the other nodes verify" in each for each in errors] == [True] * is_reported


async def reload(*nodes: Node) -> set[int]:
    """Reload each node twice, as two polls would, and return the statuses."""
    return {(await node.request("PUT", "/v1/agent/reload")).status for node in nodes * 2}


async def diagnose(node: Node) -> Diagnosis:
    return analyze(parse_nodes(await node.request_json("GET", "/pods?format=json")))


async def codes(node: Node) -> list[str]:
    pods = await node.request_json("GET", "/pods?format=json")
    return [each["code"] for pod in pods if pod["name"] == node.name for each in pod["conditions"]]


@pytest.mark.integration
async def test_rejected_files_degrade_the_cluster_but_do_not_stop_a_rollout(
    tmp_path: Path, files: Files
) -> None:
    settings = tmp_path / "kvnode.toml"
    settings.write_text("")
    files.issue(hosts=(*HOSTS, "server.kvnode", "kv.example"))
    flags = [*FLAGS, f"--config-file={settings}", "--tls-server-name=server.kvnode"]
    flags.append("--cluster-hosts=kv.example")
    async with running_cluster(tmp_path, tls=files, acls=True, flags=flags) as cluster:
        await cluster.ready()
        nodes = cluster.nodes

        files.issue(hosts=(*HOSTS, "server.kvnode"))
        assert await reload(*nodes) == {200}
        found = await diagnose(nodes[0])
        assert found.problems == []
        assert sum("no longer valid for kv.example" in each for each in found.warnings) == 3

        files.issue(hosts=(*HOSTS, "kv.example"))
        assert await reload(*nodes) == {500}
        problems = (await diagnose(nodes[0])).problems
        assert [("server.kvnode" in p.summary, p.is_outage) for p in problems] == [
            (True, False)
        ] * 3

        settings.write_text("http_port = -7")
        assert await reload(*nodes) == {500}
        for node in nodes:
            for probe in ("startup", "live", "ready"):
                response = await node.request("GET", f"/health/{probe}", token="")
                assert response.status == 200
                assert str(tmp_path).encode() not in response.body
            await node.request_json("GET", "/v1/operator/autopilot/health")
        await cluster.make_leader(nodes[0])
        await cluster.write(nodes[1], "key", "value")

        settings.write_text("")
        files.issue(hosts=(*HOSTS, "server.kvnode", "kv.example"))
        for node in nodes:
            assert "reload_refused" in await codes(node)
            assert node.stop() == 0
            node.start()
            await cluster.ready()
            assert await codes(node) == []
        assert cluster.events("hand_over_timed_out") == []


@pytest.mark.slow
async def test_failed_reload_of_the_configuration_is_a_problem_until_one_succeeds(
    tmp_path: Path, files: Files
) -> None:
    settings = tmp_path / "kvnode.toml"
    settings.write_text("")
    flags = [*FLAGS, f"--config-file={settings}", "--tls-server-name=old"]
    files.issue(hosts=(*HOSTS, "old"))
    async with running_cluster(tmp_path, 1, tls=files, flags=flags) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        settings.write_text("log_level = ")
        assert await codes(node) == []
        assert await reload(node) == {500}
        (problem,) = (await diagnose(node)).problems
        assert f"{settings}: cannot be read" in problem.summary
        assert (await node.request("GET", "/health/ready")).status == 200

        settings.write_text('peer_secret_file = "/missing"')
        assert await reload(node) == {200}
        assert await codes(node) == ["reload_refused"]

        settings.write_text("")
        files.issue()  # no other member verifies the name that it loses
        assert await reload(node) == {200}
        assert await codes(node) == []
