"""Deployments that were written for Consul behave the same after the image or the binary is swapped."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.suites.deployment.consul_swap.deployment import DEFINITIONS, deployed, observe
from tests.suites.deployment.containers import Pod, build_image, lacks_containers, network, podman
from tests.support.consul import find_consul

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(lacks_containers()), reason=lacks_containers() or "containers"),
]

ALWAYS = ("mounted-acl-file", "server-and-client")


@pytest.fixture(scope="module", autouse=True)
def image() -> None:
    build_image()


@pytest.mark.gate
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in ALWAYS else pytest.mark.soak) for name in DEFINITIONS],
)
def test_outcome_is_the_same_as_with_consul(name: str, tmp_path: Path) -> None:
    definition, consul = DEFINITIONS[name], str(Path(find_consul()).resolve())
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(observe, definition, tmp_path / "consul", consul)
        ours = observe(definition, tmp_path / "kvnode")
        theirs = running.result()
    assert "exited" not in theirs, theirs["exited"]
    differing = {key for key in ours if ours[key] != theirs.get(key)}
    assert differing == definition.differences.keys(), (ours, theirs)


@pytest.mark.soak
def test_health_check_follows_the_mounted_files(tmp_path: Path) -> None:
    """Only a file in /consul/config has the address on which this node listens."""
    with deployed(DEFINITIONS["data-directory-in-a-file"], tmp_path) as deployment:
        deployment.start(is_new=True)
        probe = ["python3", "-m", "kvnode.cli.container_probe", "ready"]
        assert podman("exec", deployment.first.id, *probe).stderr == ""


@pytest.mark.gate
def test_any_user_can_load_the_settings_and_run_consuls_commands() -> None:
    script = (
        "docker-entrypoint.sh keygen && /bin/consul version && "
        "docker-entrypoint.sh agent -tick-ms=7 2>&1"
    )
    with network() as net:
        pod = Pod("user", net, ["--user=4321:4321"], ["sleep", "inf"])
        try:
            pod.start()
            key, version, _, *errors = pod.execute("sh", "-c", script, check=False).splitlines()
        finally:
            pod.remove()
    assert (len(key), version) == (44, "Consul v1.22.0")
    assert errors
    assert all("is not a multiple" in error for error in errors)
