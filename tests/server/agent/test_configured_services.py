"""Services and checks of configuration files are registered, changed and removed with their files."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kvnode.errors import BadRequest, LevelTooLow, NoLeader
from kvnode.server.agent.tasks import configured_services
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.configured_services import ConfiguredServices
from kvnode.server.config import Definition, load
from kvnode.server.core.store.commands.catalog import Register, UpdateCheck
from kvnode.server.core.store.encoding.catalog import Check, Service
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("virtual_time")

NODE = "kvnode-0"
HCL = """
service {
  name = "web"
  id = "web-1"
  port = 80
  tags = ["a"]
  token = "secret"
  check { http = "http://127.0.0.1:9/", interval = "1h" }
}
Services { name = "db" checks { ttl = "30s" } checks { tcp = "127.0.0.1:9", interval = "1h" } }
service { name = "scripted" check { args = ["true"] interval = "1h" } }
service { name = "meshed" connect { sidecar_service {} } }
check { id = "disk" name = "room on the disk" ttl = "1h" status = "passing" }
checks = [{ id = "lost", name = "of nothing", ttl = "1h", service_id = "none" }]
"""
IDS = {"web-1", "db", "scripted"}
CHECKS = {"service:web-1", "service:db:1", "service:db:2", "service:scripted", "disk"}


def read(text: str, directory: Path) -> tuple[Definition, ...]:
    file = directory / "services.hcl"
    file.write_text(text)
    return load(["--dev", f"--config-file={file}"], {}).definitions


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(configured_services, "POLL_S", 0.005)
    monkeypatch.setattr(configured_services, "RETRY_S", 0.005)


@pytest.fixture
async def replica() -> ObservedReplica:
    return ObservedReplica()


def found(replica: ObservedReplica) -> tuple[set[str], set[str]]:
    catalog = replica.store.catalog()
    services = {service.service_id for service in catalog.services(NODE)}
    checks = {check.check_id for check in catalog.checks(NODE)}
    return services - {"consul"}, checks - {"serfHealth"}


async def test_registrations_follow_their_files(replica: ObservedReplica, tmp_path: Path) -> None:
    """This holds across a restart, and registrations from the API are kept."""
    by_api = Register(NODE, service=Service(NODE, "api", "api"))
    replica.write(by_api, lambda *_: None)
    await until(lambda: found(replica)[0] == {"api"})
    replica.write_error = NoLeader("nobody leads", took_effect="no")
    services = ConfiguredServices(replica, NODE, str(tmp_path), read(HCL, tmp_path))
    async with background(services.run(), "first run"):
        await until(lambda: len(replica.commands) > 2)  # the first write was rejected and retried
        replica.write_error = None
        await until(lambda: found(replica) == ({"api", *IDS}, CHECKS))
        replica.write(UpdateCheck(NODE, "service:db:1", "ttl", "passing", "ok"), lambda *_: None)
        services.change(read(HCL.replace('"disk"', '"room"'), tmp_path))
        await until(lambda: found(replica)[1] == {*CHECKS, "room"} - {"disk"})
    check = replica.store.catalog().check(NODE, "service:db:1")
    assert check is not None
    assert check.status == "passing", "rereading the files does not affect a service"
    services = ConfiguredServices(replica, NODE, str(tmp_path), read("", tmp_path))
    async with background(services.run(), "second run"):
        await until(lambda: found(replica) == ({"api"}, set()))


async def test_invalid_definition_keeps_the_earlier_registration(
    replica: ObservedReplica, tmp_path: Path
) -> None:
    text = """
    service { name = "web" check { id = "own" ttl = "1h" } }
    check { id = "disk" name = "room" ttl = "1h" }
    """
    before = read(text + 'service { name = "x-gone" }', tmp_path)
    services = ConfiguredServices(replica, NODE, str(tmp_path), before)
    async with background(services.run(), "services"):
        await until(lambda: found(replica) == ({"web", "x-gone"}, {"own", "disk"}))
        services.change(read(text.replace("1h", "soon"), tmp_path))
        await until(lambda: "x-gone" not in found(replica)[0])  # the last one to be removed
        assert found(replica) == ({"web"}, {"own", "disk"})
        services.change(())
        await until(lambda: found(replica) == (set(), set()))


async def test_definition_that_waits_for_an_upgrade_does_not_block_others(
    replica: ObservedReplica, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, tried, finished = replica.write_internal, [], False

    def check(command: Any, done: Any) -> None:
        if command.service and command.service.name == "new" and not finished:
            tried.append(command)
            done(None, LevelTooLow("the upgrade is not finished"))
        else:
            write(command, done)

    monkeypatch.setattr(replica, "write_internal", check)
    text = 'service { name = "new" }\nservice { name = "old" }'
    services = ConfiguredServices(replica, NODE, str(tmp_path), read(text, tmp_path))
    async with background(services.run(), "services"):
        await until(lambda: len(tried) > 2)
        assert found(replica)[0] == {"old"}
        assert len(replica.commands) == 1, "a registered service is not registered again"
        finished = True
        await until(lambda: found(replica)[0] == {"old", "new"})


async def test_rejected_definition_is_logged_by_name(
    replica: ObservedReplica, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    services = ConfiguredServices(replica, NODE, str(tmp_path), read(HCL, tmp_path))
    async with background(services.run(), "services"):
        await until(lambda: found(replica)[1] == CHECKS)
        await until(lambda: "lost" in capsys.readouterr().out)


@pytest.mark.parametrize(
    "field", ["port = 2026-01-01", "tags = [2026-01-01]", "port = 1e400", f"port = {10**400}"]
)
async def test_definition_with_a_value_that_json_lacks_is_skipped(replica, tmp_path, field):
    file = tmp_path / "services.toml"
    file.write_text(f'[[services]]\nname = "bad"\n{field}\n[[services]]\nname = "good"\n')
    definitions = load(["--dev", f"--config-file={file}"], {}).definitions
    services = ConfiguredServices(replica, NODE, str(tmp_path), definitions)
    async with background(services.run(), "configured services"), asyncio.timeout(10):
        await until(lambda: found(replica)[0] - {"consul"})
    assert found(replica)[0] - {"consul"} == {"good"}


async def test_reload_waits_for_the_registrations_and_reports_failures(
    replica: ObservedReplica, tmp_path: Path
) -> None:
    services = ConfiguredServices(replica, NODE, str(tmp_path), ())
    async with background(services.run(), "services"):
        services.change(read(HCL, tmp_path))
        rejected = await services.wait(10)
        assert found(replica) == (IDS, CHECKS)
        assert sorted(message.split()[2] for message in rejected) == [
            "lost",
            "meshed",
            "service:scripted",
        ]
        replica.write_error = NoLeader("no leader", took_effect="no")
        services.change(())
        assert "keeps trying" in (await services.wait(10))[0]
        replica.write_error = None
        services.change(())
        assert await services.wait(10) == []
        assert found(replica) == (set(), set())


async def test_definition_that_the_cluster_rejects_changes_nothing(
    replica: ObservedReplica, tmp_path: Path
) -> None:
    replica.write(Register(NODE, checks=(Check(NODE, "api", "api", "passing"),)), lambda *_: None)
    good = 'service { name = "web" check { id = "own" ttl = "1h" } }\n'
    bad = 'check { name = "api" ttl = "1h" service_id = "none" }'
    services = ConfiguredServices(replica, NODE, str(tmp_path), read(good + bad, tmp_path))
    async with background(services.run(), "services"):
        (message,) = await services.wait(10)
        assert message.endswith('services.hcl was not registered: ServiceID "none" does not exist')
        services.change(read(good, tmp_path))
        assert await services.wait(10) == []
        assert found(replica) == ({"web"}, {"own", "api"}), "the check from the API is kept"
        replica.write_error = BadRequest("too many checks")
        services.change(read(good.replace("own", "renamed"), tmp_path))
        (message,) = await services.wait(10)  # a second message would be from deregistering "own"
        assert message.endswith("was not registered: too many checks")


SEPARATE = (
    'service { name = "db" } check { id = "c" name = "c" service_id = "db" status = "passing" %s }'
)
EMBEDDED = 'service { name = "db" check { id = "c" status = "passing" %s } }'


@pytest.mark.parametrize(
    ("text", "fields", "reason", "after_edit"),
    [
        (SEPARATE, 'args = ["true"]', "script checks are disabled", "critical"),
        (EMBEDDED, 'args = ["true"] docker_container_id = "a"', "Docker checks", "critical"),
        (SEPARATE, 'tcp = "127.0.0.1:9"', "Interval must be > 0", "passing"),
    ],
)
async def test_check_that_cannot_run_is_critical(
    replica, tmp_path, text, fields, reason, after_edit
):
    async def reload(content: str) -> Check:
        services.change(read(content, tmp_path))
        await services.wait(10)
        return replica.store.catalog().check(NODE, "c")

    services = ConfiguredServices(replica, NODE, str(tmp_path), ())
    async with background(services.run(), "services"):
        check = await reload(text % fields)
        assert (check.service_id, check.status) == ("db", "critical")
        assert reason in check.output
        assert (await reload(text % 'ttl = "1h"')).type == "ttl"
        assert await reload('service { name = "db" }') is None
        assert (await reload(text % 'ttl = "1h"')).status == "passing"
        assert (await reload(text % fields)).status == after_edit, "a typo keeps a working check"
