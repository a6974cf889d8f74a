"""``systemd/switch-version.sh`` keeps the way back, also if it is repeated or interrupted."""

import os
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[3] / "systemd/switch-version.sh"
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root for a mount namespace"),
]

HOST = r"""
mkdir bin; PATH=$PWD/bin:$PATH
mount -t tmpfs tmpfs /opt; mount -t tmpfs tmpfs /etc/systemd; mkdir /etc/systemd/system
environment() { mkdir -p $1/bin; printf '#!/bin/sh\necho %s\n' $2 > $1/bin/python; chmod +x $1/bin/python; }
environment /opt/kvnode 1; environment /opt/new 2; environment /opt/again 2; environment /opt/broken 3
unit=/etc/systemd/system/kvnode.service; echo first > $unit; echo 1 > running
cat > bin/systemctl <<'END'
#!/bin/sh
case $1 in
    stop) : > running ;;
    start) [ "$(/opt/kvnode/bin/python)" != 3 ] || exit 1; /opt/kvnode/bin/python > running ;;
esac
[ "$1" != "${KILL_AFTER-}" ] || kill -KILL $PPID
END
chmod +x bin/systemctl
switch() { sh "$SCRIPT" "$1"; }
state() { echo "$(cat running) $(/opt/kvnode-previous/bin/python) $(head -c 5 $unit)"; }
"""


def states(directory: Path, commands: str) -> list[str]:
    """Return the running version, the previous one and the unit's beginning at each ``state``."""
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-ec", HOST + commands],
        cwd=directory, env=os.environ | {"SCRIPT": str(SCRIPT)}, capture_output=True, text=True,
        check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_repeating_either_direction_keeps_the_way_back(tmp_path):
    commands = """
        switch /opt/new; state; switch /opt/again; state
        switch /opt/kvnode-previous; state; switch /opt/kvnode-previous; state
    """
    assert states(tmp_path, commands) == ["2 1 # See"] * 2 + ["1 1 first"] * 2


def test_version_that_does_not_start_is_taken_back(tmp_path):
    commands = "switch /opt/new; switch /opt/broken || state; switch /opt/missing || state"
    assert states(tmp_path, commands) == ["2 1 # See"] * 2


@pytest.mark.parametrize("step", ["stop", "daemon-reload", "start"])
def test_interrupted_switch_is_resumed(tmp_path, step):
    commands = f"(export KILL_AFTER={step}; switch /opt/new) || switch /opt/new; state"
    assert states(tmp_path, commands) == ["2 1 # See"]
