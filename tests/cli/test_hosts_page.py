"""The commands of "Running on hosts" produce a secure cluster, whose lost quorum ``status`` explains.

Those of "Adding and retiring hosts" then replace one of its hosts. Finally, applications go through a rolling
update behind the load balancer.

Each host is a directory and a loopback address. The steps that need root or systemd are replaced: the
test runs the unit's ``ExecStart`` itself.
"""

import re
import shlex
import shutil
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.deployment.agent_clients import rollout
from tests.support.deployment.agent_clients.processes import Processes
from tests.support.examples import run_example
from tests.support.haproxy import running_haproxy
from tests.support.ports import free_ports
from tests.support.processes import Agent
from tests.support.waiting import HANG_S, block_until

ROOT = Path(__file__).parents[2]
HOSTS = {f"n{i}.example": f"127.0.0.{i + 1}" for i in (1, 2, 3, 4)}
NEEDS_ROOT = ("python3.14 -m venv", "ln -s", "useradd", "chgrp", "systemctl")
LOAD_BALANCER = "localhost"
APPLICATION_RULES = " ".join(
    f'{kind}_prefix "{prefix}" {{ policy = "write" }}'
    for kind, prefix in (("service", ""), ("key", ""), ("node", "n"), ("session", "n"))
)


def check_load_balancer(directory: Path, port: int, admin: dict[str, str]) -> None:
    """Run applications behind the page's HAProxy, with only its addresses, paths and user changed."""
    page = (ROOT / "docs/operations/hosts.md").read_text()
    (configuration,) = re.findall(r"```haproxy\n(.*?)```", page, re.DOTALL)
    changes = {"bind :": "bind 127.0.0.1:", ":8500": f":{port}", "/etc/haproxy": f"{directory}/ca"}
    configuration = configuration.replace("n1", "n4")  # the host was replaced
    for documented, actual in (HOSTS | changes).items():
        configuration = configuration.replace(documented, actual)
    configuration = re.sub(r" +(user|group) haproxy\n", "", configuration)
    run_example(
        f"kvnode acl policy create --name app --rules '{APPLICATION_RULES}'", admin, directory
    )
    created = run_example("kvnode acl token create --policy-name app", admin, directory)
    (token,) = re.findall(r"SecretID: +(\S+)", created.stdout)
    application = Processes(directory, f"https://{LOAD_BALANCER}:{port}", token, admin)
    with running_haproxy(directory, port, configuration), closing(application):
        rollout.check_rolling_update(application, is_direct=False)
        assert "extraClusterHosts" not in application.status()
        application.environment["HOST_HEADER"] = "consul.example"
        application.roll_out("unlisted-alias")
        rollout.await_finding(application, "consul.example", "cluster_hosts")
        print(application.status())


@pytest.mark.gate
@pytest.mark.integration
@pytest.mark.timeout(240)
def test_pages_secure_three_hosts_and_replace_one(tmp_path: Path) -> None:
    http, peer = free_ports(2)

    def local(text: str) -> str:
        for name, address in HOSTS.items():
            text = text.replace(name, address)
        text = text.replace("kv.example", LOAD_BALANCER)
        return re.sub(r"/(?=etc/|var/lib/)", "", text).replace(":8500", f":{http}")

    def shell(script: str, folder: Path) -> str:
        done = run_example(script, {}, folder)
        assert done.code == 0, done
        return done.stdout

    configure, install, create_tokens, configure_new, check, leave, check_gone = [
        block
        for page in ("hosts.md", "changing-hosts.md")
        for block in re.findall(
            r"```sh\n(.*?)```", local((ROOT / "docs/operations" / page).read_text()), re.DOTALL
        )
    ]
    *first, new = HOSTS
    shell(configure + configure_new, tmp_path)
    for name in HOSTS:
        config = "config-n4" if name == new else "config"
        shutil.copytree(tmp_path / config, tmp_path / name / "config")
        shutil.copytree(ROOT / "systemd", tmp_path / name / "systemd")
        (tmp_path / name / "etc/systemd/system").mkdir(parents=True)
        steps = [line for line in install.splitlines() if not line.startswith(NEEDS_ROOT)]
        shell("\n".join(steps), tmp_path / name)

    with ExitStack() as stack:

        def start(name: str) -> Agent:
            unit = (tmp_path / name / "etc/systemd/system/kvnode.service").read_text()
            (command,) = re.findall(
                r"^ExecStart=/opt/kvnode/bin/kvnode agent (.*)", unit, re.MULTILINE
            )
            node = Agent(
                *shlex.split(local(command)), f"--node-name={name[:2]}", f"--bind={HOSTS[name]}",
                f"--client={HOSTS[name]}", f"--http-port={http}", f"--peer-port={peer}", "--dns-port=-1",
                cwd=tmp_path / name,
            )  # fmt: skip
            return stack.enter_context(node)

        nodes = [start(name) for name in first]
        for node in nodes:
            node.event("leader_known")
        secret = re.findall(r"SecretID: +(\S+)", shell(create_tokens, tmp_path))[-1]
        exports = re.findall(r'^export (\w+)="?(?:\$PWD/)?([^"\n]*)', create_tokens, re.MULTILINE)
        admin = dict(exports)

        def await_status(expected: str) -> None:
            texts = []

            def is_shown() -> bool:
                texts.append(text := run_example("kvnode status", admin, tmp_path).stdout)
                shows_disk_space = text.count("%)") == 3 - text.count("is unreachable")
                return expected in text and shows_disk_space

            block_until(is_shown, lambda: f"{expected}\n{texts[-1]}")

        await_status("1 voter can fail")
        for token, key, code in (
            (secret, "shop/a", 0),
            (secret, "a", 2),
            ("anonymous", "shop/a", 2),
        ):
            done = run_example(
                f"kvnode kv put {key} 1", admin | {"KVNODE_HTTP_TOKEN": token}, tmp_path
            )
            assert done.code == code, done
        for node in nodes[:2]:
            node.process.kill()
            node.process.wait()
        await_status("Start or reconnect 1 of n1, n2.")
        retired = start("n1.example")
        await_status("is the leader, and no voter can fail")
        assert run_example("kvnode kv get shop/a", admin, tmp_path).stdout == "1"

        start("n2.example")
        await_status("Healthy")
        start(new)

        def await_output(command: str, pattern: str) -> None:
            def is_shown() -> bool:
                return bool(re.search(pattern, run_example(command, admin, tmp_path).stdout))

            block_until(is_shown, pattern)

        await_output(check.strip(), r"(?m)^n4 .* true ")
        assert run_example(leave.strip(), admin, tmp_path).code == 0
        assert retired.process.wait(HANG_S) == 0
        members = r"^Healthy.*\n\nname.*\nn2 .*\nn3 .*\nn4 .*\n\nLast backup: never\.\n$"
        await_output(check_gone.strip(), members)
        check_load_balancer(tmp_path, http, admin)
