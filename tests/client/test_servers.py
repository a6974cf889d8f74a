"""The recipes of docs/reference/python-servers.md, from an installed wheel, under real servers.

All servers share one cluster and one outage. The test installs them into an environment of its own.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvnode.client import SyncKvnodeClient
from kvnode.testing import Cluster
from tests.support.ports import free_ports
from tests.support.waiting import block_until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]
ROOT = Path(__file__).parents[2]
OUTAGE_S = 20
GUNICORN = "gunicorn wsgi:app --workers 2 --bind 127.0.0.1:{port}"
COMMANDS = {
    "sync": GUNICORN,
    "threads": f"{GUNICORN} --threads 4",
    "gevent": f"{GUNICORN} -k gevent",
    "preload": f"{GUNICORN} --preload",
    "gevent-preload": f"{GUNICORN} -k gevent --preload",
    "patched-preload": f"{GUNICORN} -k gevent --preload -c patched.py",
    "uvicorn": "uvicorn asgi:app --workers 2 --host 127.0.0.1 --port {port}",
    "celery": "celery -A tasks worker --pool prefork --concurrency 2 --without-mingle --without-gossip",
}
FILES = {
    "wsgi.py": """
import shop
from django.conf import settings
from django.db.utils import ConnectionHandler

settings.configure()

def app(environ, start_response):
    shop.sell()
    with shop.SyncKvnodeClient() as second:
        second.leader()
    # Django rejects this if the thread has a running event loop.
    ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})[
        "default"
    ].cursor().execute("select 1")
    start_response("200 OK", [])
    return []
""",
    "asgi.py": """
import async_shop
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route

async def view(request):
    await async_shop.sell()
    return Response()

app = Starlette(routes=[Route("/", view)], lifespan=async_shop.lifespan)
""",
    "patched.py": """
import gevent.monkey, runpy
gevent.monkey.patch_all()
post_worker_init = runpy.run_path("gunicorn.conf.py")["post_worker_init"]
""",
}
SEND_TASKS = """
import celery
app = celery.Celery()
for result in [app.send_task("shop.sell") for _ in range(4)]:
    result.get(timeout=120)  # otherwise a task could still be running when the outage begins
"""


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """An interpreter with the client's wheel and the servers."""

    def run(*words: object) -> None:
        subprocess.run(
            [sys.executable, "-m", *map(str, words)], cwd=ROOT / "packages/client", check=True
        )

    python = tmp_path / "env/bin/python"
    run("hatchling", "build", "-t", "wheel", "-d", tmp_path)
    run("venv", "--without-pip", tmp_path / "env")
    packages = [
        "gunicorn",
        "gevent",
        "packaging",
        "django",
        "celery[redis]",
        "uvicorn",
        "starlette",
    ]
    run(
        "pip",
        "--python",
        python,
        "install",
        "-qq",
        "--no-compile",
        *tmp_path.glob("*.whl"),
        *packages,
    )
    return python


@contextmanager
def broker(port: int) -> Iterator[None]:
    """Run Redis. With the filesystem broker, Celery itself can deadlock after a SIGTERM to its group."""
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


class Server:
    """One server with two workers. Its keys and its service have its name instead of "shop"."""

    def __init__(self, name: str, port: int, python: Path, folder: Path, cluster: Cluster) -> None:
        self.name, self.port, self.python, self.kv = name, port, python, cluster.client
        folder.mkdir()
        page = (ROOT / "docs/reference/python-servers.md").read_text()
        recipes = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", page, re.DOTALL))
        for file, text in (recipes | FILES).items():
            (folder / file).write_text(text.replace('"shop', f'"{name}'))
        variables = {
            "KVNODE_HTTP_ADDR": ",".join(cluster.addresses).replace("127.0.0.1", "localhost"),
            "CELERY_BROKER_URL": f"redis://127.0.0.1:{port}",
            "CELERY_RESULT_BACKEND": f"redis://127.0.0.1:{port}",
            "HOME": str(folder),
            "TMPDIR": str(folder),
        }
        self.options, self.log = {"cwd": folder, "env": variables}, folder / "log"
        self.kv.put(f"{name}/config/price", "0")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [python, "-m", *COMMANDS[name].format(port=port).split()],
                stdout=log, stderr=log, start_new_session=True, **self.options,
            )  # fmt: skip

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def describe() -> str:
            return f"{self.name}: {what}\n{self.log.read_text()}"

        def is_done() -> object:
            assert "Traceback" not in self.log.read_text(), describe()
            return condition()

        block_until(is_done, describe, 120)

    def sessions(self) -> int:
        return sum(each.name.startswith(f"lock {self.name}/") for each in self.kv.sessions())

    def leader(self) -> int:
        """Wait for the next run of the job, and return the ID of its process."""
        key = f"{self.name}/last-run"
        self.kv.delete(key)
        self.wait("the job runs", lambda: self.kv.get(key))
        return int(self.kv.get(key).text)

    def verify(self, price: str) -> None:
        """Check that the job runs, the service is healthy, and both workers follow the configuration."""

        def both_sell() -> bool:
            if self.name == "celery":
                subprocess.run([self.python, "-c", SEND_TASKS], check=True, **self.options)
            else:
                with ThreadPoolExecutor() as pool:
                    for response in pool.map(urlopen, [f"http://127.0.0.1:{self.port}"] * 2):
                        response.close()
            return [pair.text for pair in self.kv.list(f"{self.name}/sales/")].count(price) == 2

        self.leader()
        self.wait("there are two candidates", lambda: self.sessions() == 2)
        self.kv.put(f"{self.name}/config/price", price)
        self.wait("both workers use the new price", both_sell)
        self.wait("there is one healthy instance", lambda: self.statuses() == ["passing"])

    def statuses(self) -> list[str]:
        return [each.status for each in self.kv.instances(self.name, passing=False)]

    def restart_leader(self) -> None:
        def registered_at() -> int:
            (entry,) = self.kv.request("GET", f"/v1/catalog/service/{self.name}").json()
            return entry["CreateIndex"]

        before, leader = registered_at(), self.leader()
        os.kill(leader, signal.SIGTERM)
        self.wait("another worker leads", lambda: self.leader() != leader)
        self.verify("2")
        assert registered_at() == before, f"{self.name} was deregistered"

    def terminate(self) -> None:
        os.killpg(self.process.pid, signal.SIGTERM)
        self.wait("the server exits", lambda: self.process.poll() is not None)
        log = f"{self.name}:\n{self.log.read_text()}"
        assert (self.statuses(), self.sessions()) == ([], 0), log
        assert not re.search("Traceback|Exception ignored", log), log

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_recipes_survive_a_worker_restart_an_outage_and_sigterm(
    python: Path, tmp_path: Path
) -> None:
    with Cluster(tmp_path / "cluster") as cluster, ExitStack() as stack:
        servers = []
        for name, port in zip(COMMANDS, free_ports(len(COMMANDS)), strict=True):
            if name == "celery":
                stack.enter_context(broker(port))
            servers.append(server := Server(name, port, python, tmp_path / name, cluster))
            stack.callback(server.kill)
            server.leader()  # one at a time, because each has a time limit for starting its workers

        def on_all(step: Callable[[Server], None]) -> None:
            with ThreadPoolExecutor(len(servers)) as pool:
                results = [pool.submit(step, server) for server in servers]
            if errors := [error for result in results if (error := result.exception())]:
                raise ExceptionGroup("servers failed", errors)

        on_all(lambda server: server.verify("1"))
        on_all(Server.restart_leader)
        for node in cluster.nodes:
            node.kill()
        time.sleep(OUTAGE_S)
        for node in cluster.nodes:
            node.start()
        on_all(lambda server: server.verify("3"))
        on_all(Server.terminate)


def test_workers_on_different_nodes_share_one_instance(tmp_path: Path) -> None:
    def nodes() -> list[str]:
        return [each.node for each in cluster.client.instances("web", passing=False)]

    with Cluster(tmp_path) as cluster:
        with SyncKvnodeClient(cluster.addresses) as first, first.service("web"):
            with SyncKvnodeClient(cluster.addresses[::-1]) as second, second.service("web"):
                block_until(lambda: len(nodes()) == 1)
                moved = nodes()
            block_until(lambda: len(now := nodes()) == 1 and now != moved)
        assert nodes() == []
