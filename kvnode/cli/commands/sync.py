"""``kvnode sync``: mirrors keys into a directory, one file per key."""

import asyncio
from contextlib import aclosing
from pathlib import Path
from typing import Annotated

import typer

from kvnode.cli.commands.import_export import Force, Import, Prune
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.inputs import path, reason
from kvnode.cli.keys.effects import DryRun
from kvnode.cli.keys.file_items import folder_items
from kvnode.cli.keys.masking import NO_VALUES, ShowValues
from kvnode.cli.output import Output, OutputOption, fail, print_message
from kvnode.cli.progress import progress
from kvnode.cli.watching.key_watcher import KeyWatcher, exit_on_sigterm
from kvnode.common.formats.folders import file_names, write_folder
from kvnode.common.paths import exists, is_directory


def sync(
    cluster: ClusterAccess,
    source: Annotated[str, typer.Argument(help="Key prefix; with --push, the directory.")],
    target: Annotated[str, typer.Argument(help="Directory; with --push, the key prefix.")],
    once: Annotated[
        bool,
        typer.Option("--once", help="Exit after the first sync, for example in an init container."),
    ] = False,
    push: Annotated[
        bool,
        typer.Option(
            "--push", help="Reverse the direction: store the directory's files as keys, then exit."
        ),
    ] = False,
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    prune: Prune = False,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Mirror the keys under a prefix into a directory: app/db/host becomes DIR/db/host.

    All files are updated atomically, as in a ConfigMap volume. The directory is left unchanged while
    the cluster is unreachable, or if a key is not a valid file name. --dry-run, --force, --prune and
    --output apply only to --push.

    Examples: kvnode sync app/ /etc/app ·
    kvnode sync --once app/ /etc/app ·
    kvnode sync --push --prune ./config app/
    """
    if push:
        if once:
            fail("--push always runs once; omit --once", code=2)
        folder = path(source)
        if not is_directory(folder):
            fail(f"{source} is not a directory", code=2)
        job = Import(cluster, output, prune=prune, force=force, dry_run=dry_run, values=show_values)
        job.store(folder_items(folder), _as_prefix(target))
        return
    if dry_run or prune or force or show_values:
        fail("--dry-run, --force and --prune require --push", code=2)
    folder = path(target)
    if exists(folder) and not is_directory(folder):
        fail(f"{target} is not a directory", code=2)
    if not once:
        exit_on_sigterm()
    asyncio.run(_mirror(cluster, source, folder, once=once))


def _as_prefix(prefix: str) -> str:
    return f"{prefix.strip('/')}/" if prefix.strip("/") else ""


async def _mirror(cluster: ClusterAccess, prefix: str, folder: Path, *, once: bool) -> None:
    async with (
        cluster.client(patient=once) as kv,
        aclosing(KeyWatcher(kv, lasting=not once)) as watcher,
    ):
        if not once:
            watcher.handle_signals()
        while True:
            try:
                with progress("reading"):
                    items = await watcher.items(prefix, prefer_folder=True)
                if once and not items:
                    fail(f"no keys under {prefix!r}")
                with progress("writing files"):
                    files = file_names(items)
                    has_changed = write_folder(folder, files)
                if has_changed:
                    print_message(f"{folder} has changed: {len(files)} files")
            except (ValueError, OSError) as error:
                if once:
                    fail(reason(error))
                print_message(f"kvnode: {reason(error)}; the directory is unchanged")
            if once:
                return
            await watcher.changed()
