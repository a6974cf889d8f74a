"""Shows a benchmark's progress once per second: as a bar on a terminal, and otherwise as separate lines."""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Callable, Iterator

from kvnode.cli.bench.experiment import Experiment
from kvnode.cli.bench.results import Results
from kvnode.cli.output import print_message

_INTERVAL_S = 1.0


@contextlib.asynccontextmanager
async def showing_progress(experiment: Experiment, *, quiet: bool) -> AsyncIterator[None]:
    """Show the progress while the block runs. A closed terminal does not disturb the block."""
    if quiet:
        yield
        return
    task = asyncio.create_task(_show(experiment))
    try:
        yield
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError, OSError):
            await task


async def _show(experiment: Experiment) -> None:
    load = experiment.load
    results = load.results
    answered, shown_s = 0, 0.0
    with _display() as show:
        while True:
            await asyncio.sleep(_INTERVAL_S)
            if results is not load.results:
                results = load.results
                answered, shown_s = 0, 0.0
            seconds = results.seconds
            share = seconds / load.plan.duration_s
            if load.progress:
                show(share, load.progress)
            elif seconds > shown_s:
                rate = (results.answered - answered) / (seconds - shown_s)
                show(share, _status(experiment.stage, results, rate))
                answered, shown_s = results.answered, seconds


def _status(stage: str, results: Results, rate: float) -> str:
    parts = [stage, f"{results.seconds:6.1f} s", f"{rate:9,.0f} /s"]
    if results.unsuccessful:
        parts.append(f"{results.unsuccessful} unsuccessful")
    for operation, stats in results.tallies.items():
        if stats.answered:
            parts.append(f"{operation.value} p99 {stats.times.percentile(0.99) * 1000:.1f} ms")
    return "  ".join(filter(None, parts))


@contextlib.contextmanager
def _display() -> Iterator[Callable[[float, str], None]]:
    """Yield a function that shows the elapsed share of a stage and a status line."""
    if not sys.stderr.isatty():
        yield lambda _share, status: print_message(status)
        return
    from rich.console import Console, Group
    from rich.live import Live
    from rich.progress import Progress

    console = Console(stderr=True)
    bar = Progress(console=console)
    task = bar.add_task("measuring", total=1)
    with Live(bar, console=console, transient=True, auto_refresh=False) as live:

        def show(share: float, status: str) -> None:
            bar.update(task, completed=share)
            live.update(Group(bar, status), refresh=True)

        live.refresh()
        yield show
