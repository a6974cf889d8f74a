"""The defaults that depend on how the node was invoked."""

from pathlib import Path

import pytest

from kvnode.server.config import SETTINGS, LoadedConfig, SettingError, load
from kvnode.server.config.invocation import ENTRY_POINT, Invocation
from kvnode.server.replication.replica.settings import ReplicaSettings

DENY = '{"acl": {"enabled": true, "default_policy": "deny"}, "bind_addr": "127.0.0.1"}'


@pytest.fixture
def mounted(tmp_path: Path) -> Path:
    """The image's configuration directory."""
    return tmp_path


def loaded(program: str, line: str, mounted: Path, **environ: str) -> LoadedConfig:
    environ = {"CONSUL_CONFIG_DIR": str(mounted), **environ}
    return load(line.split(), environ, invocation=Invocation.of(program))


@pytest.mark.parametrize(
    ("program", "line", "stands_in", "is_agent"),
    [
        ("kvnode", "-retry-join=a", False, False),
        ("consul", "--retry-join=a", True, True),
        ("consul", "-server", True, False),
        ("consul", "-hcl=server=true", True, False),
        ("consul", "-non-voting-server=false", True, False),
        ("consul", "-bootstrap-expect=3", True, False),
        ("consul", "-bootstrap", True, False),
        ("consul", "-dev", True, False),
        (ENTRY_POINT, "-retry-join a", True, True),
        (ENTRY_POINT, "--join a", True, True),
        (ENTRY_POINT, "--retry-join a --dns-port -1", False, False),
        (ENTRY_POINT, "--node-name=kvnode-3 -log-level=debug", False, False),
    ],
)
def test_role_follows_consuls_default_only_in_its_place(
    program: str, line: str, stands_in: bool, is_agent: bool, mounted: Path
) -> None:
    settings = ReplicaSettings.of(loaded(program, f"--data-dir=/d {line}", mounted).config)
    assert settings.stands_in_for_consul is stands_in
    assert settings.read_replica is settings.is_implied_agent is is_agent
    assert "stands_in_for_consul" not in SETTINGS


def test_consuls_files_and_variables_make_the_image_stand_in(mounted: Path) -> None:
    def stands_in(**environ: str) -> bool:
        return loaded(ENTRY_POINT, "", mounted, **environ).config.stands_in_for_consul

    (mounted / "own.toml").write_text("ui = true")
    assert not stands_in()
    assert stands_in(CONSUL_LOCAL_CONFIG="{}")
    assert stands_in(CONSUL_BIND_INTERFACE="lo")
    (mounted / "agent.hcl").write_text("ui = true")
    assert stands_in()


@pytest.mark.parametrize("program", [ENTRY_POINT, "consul", "kvnode"])
def test_only_the_entry_point_reads_the_mounted_directory(program: str, mounted: Path) -> None:
    (mounted / "acl.json").write_text(DENY)
    assert loaded(program, "-dev", mounted).config.acl_enabled is (program == ENTRY_POINT)


@pytest.mark.parametrize("line", ["", "-config-dir={}/", "-config-file={}/./a.json"])
def test_mounted_file_is_read_once(line: str, mounted: Path) -> None:
    (mounted / "a.json").write_text('{"service": {"name": "web"}, "disable_coordinates": true}')
    found = loaded(ENTRY_POINT, line.format(mounted), mounted)
    assert len(found.definitions) == 1
    assert sorted(notice.event for notice in found.notices) == [
        "config_folder_read",
        "member_ignored",
    ]


def test_named_file_overrides_the_mounted_ones(mounted: Path) -> None:
    (mounted / "a.json").write_text('{"node_name": "a"}')
    (mounted / "b.json").write_text('{"node_name": "b"}')
    assert loaded(ENTRY_POINT, "", mounted).config.node_name == "b"
    assert loaded(ENTRY_POINT, f"-config-file={mounted}/a.json", mounted).config.node_name == "a"


def test_variable_replaces_the_file_that_consuls_image_wrote(mounted: Path) -> None:
    (mounted / "local.json").write_text(DENY)
    assert loaded(ENTRY_POINT, "", mounted).config.acl_enabled
    assert not loaded(ENTRY_POINT, "", mounted, CONSUL_LOCAL_CONFIG="{}").config.acl_enabled


def test_only_a_named_directory_of_the_image_must_exist(mounted: Path) -> None:
    with pytest.raises(SettingError, match="none: no such file or directory"):
        loaded(ENTRY_POINT, "", mounted / "none")
    assert loaded(ENTRY_POINT, "", mounted, CONSUL_CONFIG_DIR="").notices == ()


def test_data_directory_of_the_image_is_the_last_resort(mounted: Path) -> None:
    def data_dir(line: str, **environ: str) -> str:
        return loaded(ENTRY_POINT, line, mounted, **environ).config.data_dir

    assert data_dir("") == "/consul/data"
    assert data_dir("-dev") == ""
    assert data_dir("", CONSUL_DATA_DIR="/image") == "/image"
    assert data_dir("-data-dir=/flag", CONSUL_DATA_DIR="/image") == "/flag"
    assert data_dir("", KVNODE_DATA_DIR="/variable") == "/variable"
    with pytest.raises(SettingError, match="--data-dir: required"):
        loaded("consul", "", mounted)
    (mounted / "a.hcl").write_text('data_dir = "/file"')
    assert data_dir("") == "/file"


def test_image_variables_set_addresses_or_are_reported(mounted: Path) -> None:
    found = loaded(
        ENTRY_POINT, "", mounted,
        CONSUL_BIND="-bind=10.1.2.3", CONSUL_BIND_INTERFACE="lo", CONSUL_CLIENT="eth0", CONSUL_UID="7",
    )  # fmt: skip
    assert (found.config.bind, found.config.client) == ("10.1.2.3", "127.0.0.1")
    assert any(notice.detail.startswith("CONSUL_UID has no effect") for notice in found.notices)


@pytest.mark.parametrize(("program", "name"), [("consul", "home-lab"), ("kvnode", "Home-Lab")])
def test_datacenter_is_in_lower_case_in_consuls_place(
    program: str, name: str, mounted: Path
) -> None:
    assert loaded(program, "-dev -datacenter=Home-Lab", mounted).config.datacenter == name
