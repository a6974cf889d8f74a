"""The README and the tutorials, from ``make up`` to the outcome that each promises."""

import json
import re

import pytest

from tests.support.examples import Terminal
from tests.support.procedures import Page
from tests.support.waiting import block_until

pytestmark = [pytest.mark.integration, pytest.mark.soak]


def test_readme(terminal: Terminal) -> None:
    with Page("README.md") as page:
        assert terminal.follow(page.next("make up")).endswith("stored\nhello")
        assert "<html" in terminal.run("curl -f localhost:8500/ui/")
        output = terminal.follow(*page.before("SyncKvnodeClient"))
        terminal.run(*re.findall("to undo: (.*)", output)[-1:])
        assert terminal.run("kvnode kv get demo/db; kvnode kv get demo/workers") == "postgres4"

        terminal.write("example.py", page.next("SyncKvnodeClient").text)
        example = terminal.start("python example.py")
        example.expect("only one process.*\napp/db .*mysql")
        terminal.run("kvnode kv put app/later 1")
        example.expect("app/later")
        example.stop()

        terminal.run(page.inline("make down"))
        terminal.fail("curl localhost:8500/kv/greeting")
        assert terminal.run("make up; curl localhost:8501/kv/app/db").endswith("mysql")


def test_keys_over_http(terminal: Terminal) -> None:
    terminal.run("make up")
    for _ in range(2):
        with Page("docs/tutorials/keys-over-http.md") as page:
            terminal.follow(*page.before("curl -N"), varying=r'(?<=Index":)\d+')
            ((command, _),) = page.next("curl -N").commands()
            feed = terminal.start(command)
            feed.expect(".")
            terminal.follow(page.next("ttl=5s"))
            feed.expect(r"(?s)\bset\b.*site/banner.*\bdelete\b.*site/banner")
            feed.stop()
            terminal.follow(*page.rest())
        assert "404" in terminal.fail("curl -f 'localhost:8502/v1/kv/site/?keys'")


def test_configuration_store(terminal: Terminal) -> None:
    terminal.start_cluster()
    page = Page("docs/tutorials/configuration-store.md")
    terminal.follow(*page.before("--cas"))
    application = terminal.start("kvnode exec --watch shop/ sh -c 'echo =$WORKERS; exec sleep 600'")
    application.expect("=4\n")
    terminal.follow(*page.before("rollback"))
    application.expect("=400\n")
    terminal.follow(*page.rest())
    application.expect("(?s)=400\n.*=4\n")


def test_locks_and_leader_election(terminal: Terminal) -> None:
    terminal.start_cluster()
    with Page("docs/tutorials/leader-election.md") as page:
        block = page.next("FENCING_TOKEN")
        first, second = (int(terminal.follow(block, varying=r"\d+")) for _ in range(2))
        assert first < second

        locks = "curl 'localhost:8500/v1/session/locks?waiters'"
        holder = terminal.start(page.inline("kvnode lock jobs/report"))
        session = terminal.repeat(locks, '"Session":"(.*?)"')[1]
        terminal.start(page.inline("kvnode lock jobs/report"))
        terminal.repeat(locks, '"Waiters":1')
        holder.stop()
        terminal.repeat(locks, f'"Session":"(?!{session})')

        crontab = page.next("0 3 * * *").text.strip().removeprefix("0 3 * * * ")
        terminal.follow(page.next("--once-per"))
        assert "already started" in terminal.run(f"({crontab}) 2>&1")

        terminal.write("orders.py", page.next("def ship").text)
        assert terminal.run(".venv/bin/python orders.py") == "('shipped', 200)\n"
        terminal.start("kvnode lock jobs/orders/17 sleep 600")
        terminal.repeat(locks, "jobs/orders/17")
        assert "503" in terminal.run(".venv/bin/python orders.py")

        terminal.write("worker.py", page.next("kv.election").text)
        workers = [terminal.start(".venv/bin/python worker.py") for _ in range(2)]
        assert len({worker.expect(r"token (\d+)\n")[1] for worker in workers}) == 2
        assert [worker.wait() for worker in workers] == [0, 0]
        assert terminal.run("kvnode kv get jobs/last-run") == "done"

        check_schedulers(terminal, page.next("scheduler.py").text.splitlines())
    assert "503)" in terminal.run("make down; .venv/bin/python orders.py")
    terminal.run("make up")  # the schedulers have left their data in the same folder


def check_schedulers(terminal: Terminal, commands: list[str]) -> None:
    schedulers = [terminal.start(command) for command in commands]

    def runs() -> list[tuple[int, int]]:
        """Return each job's number with the position of its scheduler, in order."""
        return sorted(
            (int(number), position)
            for position, scheduler in enumerate(schedulers)
            for number in re.findall(r"runs job (\d+)\n", scheduler.output.read_text())
        )

    _, leader = block_until(runs, "the first job")[-1]
    schedulers[leader].stop("KILL")
    block_until(lambda: runs()[-1][1] != leader, "another scheduler continues")
    numbers = [number for number, _ in runs()]
    assert len(set(numbers)) == len(numbers)


def test_service_discovery(terminal: Terminal) -> None:
    def passing(name: str) -> str:
        return f"curl 'localhost:8500/v1/health/service/{name}?passing'"

    terminal.start_cluster()
    with Page("docs/tutorials/service-discovery.md") as page:
        terminal.follow(*page.before("--watch"))
        watch = terminal.start(page.next("--watch").text)
        watch.expect("api-1.*passing|passing.*api-1")
        watch.expect("api-2.*404")
        watch.stop()

        enable, disable = page.next("maint").text.splitlines()
        terminal.run(enable)
        assert json.loads(terminal.run(passing("api"))) == []
        terminal.run(disable)
        instances = json.loads(terminal.follow(page.next("?passing")))
        assert [each["Service"]["ID"] for each in instances] == ["api-1"]
        assert re.findall(r"\b900\d\b", terminal.follow(page.next("dig"))) == ["9001"]
        terminal.follow(page.next("deregister"))
        assert terminal.run("kvnode catalog services") == "consul\n"

        terminal.run("export PIP_NO_INDEX=1")  # the test's environment has the packages
        output = terminal.follow(page.next("web_service.py"))
        assert re.search(r'(?s)"hello".*"Service":"greeter".*"hi"', output), output
        terminal.run("wait $! || true")
        assert terminal.run("kvnode catalog services") == "consul\n"


def test_benchmark(terminal: Terminal) -> None:
    terminal.run("make up")
    with Page("docs/tutorials/benchmark.md") as page:
        terminal.follow(*page.before("--find-capacity"))
        search = page.next("--find-capacity").text.replace(
            "--duration 5", "--duration 1 --max-rate 100"
        )
        # The verdict depends on the machine's speed, so tests/cli/bench checks it on virtual time.
        # A step is repeated until it has enough requests, and the median needs the fewest.
        terminal.run(search.strip().replace("p99<", "p50<") + " || [ $? = 1 ]")
        assert "by load" in (terminal.folder / "capacity.html").read_text()
        reports = terminal.run(page.next("--rounds").text.replace("--duration 5", "--duration 0.3"))
        assert "range before" in reports
        assert all(page.inline(name) in reports for name in ("p50", "p99", "total per second"))
        terminal.follow(page.next("kill -9"))
        terminal.fail("curl localhost:$port/health/live")
        assert "Verification passed" in (terminal.folder / "failover.html").read_text()
        terminal.follow(*page.rest())
    terminal.repeat("kvnode status", "1 voter can fail")
    assert json.loads(terminal.run("curl 'localhost:8500/v1/kv/?keys'")) == []
    assert terminal.run("kvnode catalog services") == "consul\n"
    assert json.loads(terminal.run("curl localhost:8500/v1/session/list")) == []


def test_lock_script_waits_for_the_lock_command(terminal: Terminal) -> None:
    terminal.start_cluster()
    with Page("docs/reference/api/sessions.md") as page:
        terminal.write("lock.sh", page.next("queue=").text)
    assert terminal.run("sh -e lock.sh").startswith("this script holds the lock\ntrue")

    locks = "curl 'localhost:8500/v1/session/locks?waiters'"
    holder = terminal.start(page.inline("kvnode lock backup") + " sleep 600")
    terminal.repeat(locks, "backup/.lock")
    scripts = [terminal.start("sh -ex lock.sh") for _ in range(3)]
    terminal.repeat(locks, '"Waiters":3')
    for script in scripts:
        assert "holds the lock" not in script.expect("session/renew").string
    holder.stop()
    for script in scripts:
        script.expect("holds the lock")
        assert script.wait() == 0
    assert json.loads(terminal.run("curl localhost:8500/v1/session/list")) == []


def test_agent_joins_and_serves_the_keys(terminal: Terminal) -> None:
    terminal.run("make up HTTP_PORT=9500 PEER_PORT=9300 DNS_PORT=9600")
    terminal.add_kvnode_to_path()
    (block,) = Page("docs/migrating/consul-differences.md").rest()
    terminal.start(
        block.edited("kvnode.example.org", "127.0.0.1:9300").edited("/var/lib/", "").text
    )
    terminal.run("curl -d hello localhost:9500/kv/greeting")
    terminal.repeat("curl localhost:8500/kv/greeting", "^hello$")
    assert len(json.loads(terminal.run("curl localhost:8500/v1/status/peers"))) == 3
