"""The pages on backups, restores, undo and full volumes, with clients attached."""

import re
import time
from pathlib import Path

import pytest
import yaml

from tests.support.deployment.charts import run
from tests.support.examples import Terminal
from tests.support.procedures import Page
from tests.support.waiting import block_until

pytestmark = [pytest.mark.integration, pytest.mark.soak]


def await_next_second() -> None:
    second = int(time.time())
    block_until(lambda: int(time.time()) > second, "the next second")


BACKUP_METRIC = "kvnode_backup_last_success_timestamp_seconds"


def test_backup_is_restored_from_a_file_and_from_s3(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    terminal.run("kvnode kv put shop/STATE saved")
    with Page("docs/operations/backup.md") as page:
        with terminal.application():
            terminal.follow(*page.before("s3://"))
        assert "saved" in terminal.run("kvnode kv export --format env --snapshot backup.snap shop/")
        assert terminal.run("stat -c %a backup.snap") == "600\n"

        watcher = terminal.start("kvnode exec --watch shop/ sh -c 'echo =$STATE; exec sleep 600'")
        for mistake in ("first", "second"):
            terminal.run(f"kvnode kv put shop/STATE {mistake}; kvnode kv put later 1")
            watcher.expect(f"={mistake}")
            terminal.follow(*Page("docs/operations/restore.md").rest())
            watcher.expect(f"(?s)={mistake}.*=saved")
            terminal.fail("kvnode kv get later")
            await_next_second()  # the copy is named after the current one
        copies = sorted(terminal.folder.glob("before-*"))
        for copy, mistake in zip(copies, ("first", "second"), strict=True):
            terminal.run(f"kvnode snapshot restore --identity key.txt {copy.name}")
            assert terminal.run("kvnode kv get shop/STATE") == mistake

        terminal.run("mkdir -p s3/backups")
        terminal.start("rclone serve s3 --addr 127.0.0.1:9000 --auth-key example,example s3")
        terminal.run("curl --retry 6 --retry-connrefused 127.0.0.1:9000")
        block = page.next("s3://").edited("https://minio.example", "http://127.0.0.1:9000")
        *save, restore = block.edited("…", "example").text.splitlines()
        terminal.run("\n".join([*save, "kvnode kv delete shop/STATE", restore]))
        assert terminal.run("kvnode kv get shop/STATE") == "second"

        token = '-H "X-Consul-Token: $(cat $KVNODE_HTTP_TOKEN_FILE)"'
        metrics = f"curl --cacert $KVNODE_CACERT {token} https://127.0.0.1:8502/metrics"
        terminal.repeat(metrics, rf"\n{BACKUP_METRIC} [1-9]")
        check_backup_alert(page.next(BACKUP_METRIC).text, terminal.folder)


def check_backup_alert(rules: str, folder: Path) -> None:
    groups = [{"name": "backup", "rules": yaml.safe_load(rules)}]
    (folder / "rules.yaml").write_text(yaml.safe_dump({"groups": groups}))
    case = {
        "interval": "1h",
        "input_series": [{"series": BACKUP_METRIC, "values": "0 3600x30"}],
        "alert_rule_test": [
            {"eval_time": time, "alertname": "KvnodeBackupMissing", "exp_alerts": alerts}
            for time, alerts in (("27h", []), ("28h", [{}]))
        ],
    }
    (folder / "test.yaml").write_text(
        yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]})
    )
    done = run("promtool", "test", "rules", str(folder / "test.yaml"))
    assert done.returncode == 0, done


def test_mistakes_are_undone(terminal: Terminal) -> None:
    terminal.start_cluster()
    with Page("docs/operations/undo.md") as page, terminal.application():
        output = terminal.follow(page.next("kv delete"), varying="4711")
        index = int(re.findall(r"kv undo (\d+)", output)[-1])
        terminal.run("""
            for job in $(seq 30); do
                curl -X PUT localhost:8500/kv/shop/jobs/$job localhost:8500/kv/shop/last-run -d $job
                curl -X DELETE localhost:8500/kv/shop/jobs/$job
            done
        """)
        undo = page.next("kv log").edited("4711", str(index))
        terminal.follow(undo, varying=r"192\d\d|7180|2026\S+(?: worker| Ada)?|time author")
        terminal.follow(page.next("rollback").edited("4710", str(index - 1)))
        assert terminal.run("kvnode kv get shop/config/workers") == "4"
        assert terminal.run("kvnode kv get shop/last-run") == "30"
        terminal.follow(*page.before("jq"))
        terminal.run("kvnode kv import --prefix shop/config/ db=wrong workers=8")
        terminal.follow(page.next("jq"))
        exported = terminal.run("kvnode kv export --format env shop/config/")
        assert exported.split() == ["db=postgres", "workers=8"]
        terminal.follow(*page.rest())
        assert "hunter2" not in terminal.run("kvnode kv history shop/password")

        holder = terminal.start("kvnode lock stuck sh -c 'echo held; exec sleep 600'")
        holder.expect("held")
        terminal.run(f"kill -STOP {holder.pid}")
        (session,) = re.findall(
            r"(\S{36}) .*stuck", terminal.run(page.inline("kvnode session list"))
        )
        terminal.run(page.inline("kvnode session destroy").replace("SESSION_ID", session))
        terminal.run("kvnode lock stuck true")


@pytest.mark.parametrize("remedy", ["expand", "delete"])
def test_cluster_recovers_from_full_volumes(terminal: Terminal, remedy: str) -> None:
    def for_each_volume(command: str) -> None:
        terminal.run(f"for volume in data/kvnode-{{0,1,2}}; do {command} $volume; done")

    for_each_volume("mount -t tmpfs -o size=128m,X-mount.mkdir tmpfs")
    terminal.start_cluster()
    put = "head -c 400000 /dev/urandom | curl -f --data-binary @- localhost:8500/kv/shop/$RANDOM"
    with Page("docs/operations/disk-space.md") as page:
        status = page.next("kvnode status").text
        # The first rejections are temporary, because the nodes compact their logs.
        terminal.repeat(f"while {put}; do :; done; {status}", "space|full")
        assert "shop/" in terminal.follow(page.next("kvnode usage"))
    if remedy == "expand":
        for_each_volume("mount -o remount,size=1g")
    else:
        terminal.run("kvnode snapshot save backup.snap; kvnode kv delete --recurse --yes shop/")
    terminal.repeat(status, "^" + page.inline("Healthy"))
    terminal.repeat(put, "stored")
    terminal.run(page.inline("kvnode quota set"))


def test_diagnostic_commands_work_on_a_healthy_cluster(terminal: Terminal) -> None:
    terminal.start_cluster()
    for name in ("troubleshooting", "alerts"):
        for block in dict.fromkeys(Page(f"docs/operations/{name}.md").rest()):
            assert terminal.follow(block)


def test_marked_value_is_masked(terminal: Terminal) -> None:
    terminal.start_cluster()
    with Page("docs/operations/sensitive.md") as page:
        assert "hunter2" not in terminal.follow(*page.rest())


def test_configuration_is_promoted_while_production_changes(terminal: Terminal) -> None:
    terminal.start_secure_cluster()
    with Page("docs/operations/promote.md") as page:
        terminal.write("base.yaml", page.next("localhost").text)
        terminal.write("prod.yaml", page.next("db.prod.internal").text)
        terminal.follow(page.next("plan.txt"))
        assert terminal.run("stat -c %a shop.plan") == "600\n"
        terminal.run("kvnode kv put shop/prod/switches/search off")
        terminal.follow(page.next("applied plan"))
        terminal.follow(page.next("exit code"), varying=r"Ada|2026\S+")
        terminal.follow(page.next("--check"), varying=r"Ada|2026\S+")
        output = terminal.follow(page.next("incident.yaml"), varying="4711")
        terminal.follow(page.next("kv undo").edited("4711", re.findall(r"undo (\d+)", output)[-1]))
        assert terminal.run("kvnode kv get shop/prod/workers") == "4"
        terminal.follow(*page.rest())
    assert yaml.safe_load(terminal.run("kvnode kv export --format yaml shop/prod/")) == {
        "checkout-off": "true",
        "db": {"host": "db.prod.internal", "pool": "50"},
        "switches": {"search": "off"},
        "workers": "6",
    }
