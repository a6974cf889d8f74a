"""Shared settings of all tests."""

import gc
import inspect
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.entropy import deterministic_PRNG

from tests.support.durations import FileDurations
from tests.support.event_loop import VirtualTime
from tests.support.seeds import BASE_SEED
from tests.support.tiers import mark_tests_outside_ci

# A failed assertion in these helpers then shows its values.
pytest.register_assert_rewrite(
    "tests.support.chaos.guarantees",
    "tests.support.acl.client",
    "tests.support.processes",
    "tests.support.http.endpoint",
    "tests.support.http.wire",
    "tests.suites.consul_clients.programs",
)

# Always cache bytecode. Without it, collection takes three times as long, and each process that a test
# starts recompiles kvnode.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Importing aiohttp would load all system CAs, which takes longer than the rest of a process's startup.
# The tests create their own CAs.
os.environ["SSL_CERT_FILE"] = os.devnull
os.environ["SSL_CERT_DIR"] = os.devnull

# A shell starts background jobs with SIGINT ignored, and child processes would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
# The same holds for SIGHUP under nohup. Unlike an ignored signal, a handler is not inherited by a program.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# Hypothesis deadlines are disabled because the machine may be busy; pytest's timeout still applies.
# This must run before test modules are imported, because ``@given`` captures the current settings.
settings.register_profile(
    "whole",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    database=None,  # saved examples would make a run depend on earlier ones
    derandomize=False,  # the seed is given below, also where the variable CI is set
)
settings.register_profile("quick", settings.get_profile("whole"), max_examples=20)
settings.load_profile("quick")  # ``make test`` chooses the other one

# Hypothesis mixes constants from all loaded modules into its examples. That would depend on which tests
# a worker ran earlier, and scanning the modules takes seconds.
providers._get_local_constants = lambda: providers._local_constants

# On first use, Hypothesis checks that an object refers to its generator. ``gc.freeze`` would hide it.
with deterministic_PRNG():
    pass

# Collect young objects less often, as a node does.
gc.set_threshold(5_000)

IS_CI = bool(os.environ.get("CI"))
LONG_S = 300
"""The default timeout of a long test, which allows for a busy machine."""
_FINISHED_FOLDER = pytest.StashKey[Any]()
"""The temporary directory of an integration test that has passed."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--file-durations",
        type=Path,
        metavar="PATH",
        help="print the ten most expensive test files, and write the cost of every file to PATH",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Seed Hypothesis like the other random tests, and start to record durations."""
    if path := config.option.file_durations:
        config.pluginmanager.register(FileDurations(path))
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = str(BASE_SEED)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection() -> Generator[None, object, object]:
    """Suspend garbage collection while tests are collected, because those objects live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, object, object]:
    """Collect garbage after each file, and exclude the survivors from later collections.

    Reports and caches accumulate, so each full collection would take longer than the last.
    """
    result = yield
    if nextitem is not None and nextitem.path != item.path:
        gc.collect()
        gc.freeze()
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Function,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = _fail_skip_under_ci((yield))
    if report.when == "call" and report.passed and item.get_closest_marker("integration"):
        item.stash[_FINISHED_FOLDER] = item.funcargs.get("tmp_path")
    elif report.when == "teardown" and (folder := item.stash.get(_FINISHED_FOLDER, None)):
        _delete_log_segments(folder)
    return report


def _delete_log_segments(folder: Path) -> None:
    """Free the 32 MiB that each node allocates. Later nodes would report a disk with little free space."""
    for parent, _, names in os.walk(folder):
        for name in names:
            if name.endswith(".seg") or name == "spare.tmp":
                with suppress(OSError):
                    os.unlink(f"{parent}/{name}")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_skip_under_ci((yield))


def _fail_skip_under_ci(report: Any) -> Any:
    """Turn a skip into a failure, because a missing program would otherwise hide tests from CI."""
    if report.skipped and IS_CI:
        report.outcome = "failed"
        report.longrepr = f"no test may be skipped when CI is set: {report.longrepr}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None, object, object]:
    mark_tests_outside_ci(items)
    result = yield  # deselects by marker
    _prepare_long_tests(items)
    return result


def _prepare_long_tests(items: list[pytest.Item]) -> None:
    """Give long tests a longer timeout, and sort the files that may take longest first.

    Workers take files in this order (``--no-loadscope-reorder``), so the last ones should be short.
    """
    allowed: dict[Path, float] = {}
    for item in items:
        long = any(
            item.get_closest_marker(name) for name in ("slow", "integration", "soak", "gate")
        )
        if long and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(LONG_S))
        marker = item.get_closest_marker("timeout")
        seconds = float(marker.args[0]) if marker is not None else 0.0
        allowed[item.path] = max(seconds, allowed.get(item.path, 0.0))
    items.sort(key=lambda item: -allowed[item.path])


@pytest.fixture
async def virtual_time(request: pytest.FixtureRequest) -> AsyncIterator[None]:
    """Run an async test on virtual time, unless it talks to Consul or is marked ``real_time``."""
    is_real = request.node.get_closest_marker("real_time") or "consul" in request.fixturenames
    with pytest.MonkeyPatch.context() as patch:
        if inspect.iscoroutinefunction(request.function) and not is_real:
            VirtualTime(patch)
        yield


@pytest.fixture
def refusing() -> Iterator[str]:
    """Return an address that refuses connections. Its port is bound, but not listening."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}"
