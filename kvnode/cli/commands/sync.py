"""``kvnode sync``: a folder with a file for each key."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Annotated

import typer

from kvnode.cli.commands.import_export import DryRun, Prune, folder_items, store
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import path, reason
from kvnode.cli.key_watcher import Follower, Place, end_by_signal
from kvnode.cli.output import Output, OutputOption, fail, say
from kvnode.formats import Item
from kvnode.formats.folders import file_names, write_folder


def sync(
    cluster: Cluster,
    source: Annotated[str, typer.Argument(help="PREFIX of the keys; with --push the folder.")],
    target: Annotated[str, typer.Argument(help="The folder; with --push the prefix.")],
    once: Annotated[
        bool,
        typer.Option("--once", help="End when the folder is there, as an init container must."),
    ] = False,
    push: Annotated[
        bool, typer.Option("--push", help="The other way: store the folder's files as keys, once.")
    ] = False,
    dry_run: DryRun = False,
    prune: Prune = False,
    output: OutputOption = Output.text,
) -> None:
    """Keep a folder like the keys below a prefix: app/db/host becomes DIR/db/host.

    All files change in one step, as in a ConfigMap's volume, and nobody sees half of them. While no node answers,
    the folder stays as it is. A key that cannot be a file's name is refused, and then nothing changes. --dry-run,
    --prune and --output belong to --push.

    Examples: kvnode sync app/ /etc/app · kvnode sync --once app/ /etc/app · kvnode sync --push --prune ./config app/
    """  # noqa: E501
    if push:
        if once:
            fail("--push always ends; leave out --once", code=2)
        folder = path(source)
        if not folder.is_dir():
            fail(f"{source} is no folder", code=2)
        items = folder_items(folder)
        store(cluster, items, _below(target), output, dry_run=dry_run, prune=prune)
        return
    if dry_run or prune:
        fail("--dry-run and --prune belong to --push", code=2)
    folder = path(target)
    if folder.exists() and not folder.is_dir():
        fail(f"{target} is no folder", code=2)
    if not once:
        end_by_signal()
    asyncio.run(_mirror(cluster, _below(source), folder, once=once))


def _below(prefix: str) -> str:
    return f"{prefix.strip('/')}/" if prefix.strip("/") else ""


async def _mirror(cluster: Cluster, prefix: str, folder: Path, *, once: bool) -> None:
    async with cluster.client(patient=once) as kv:
        follower, place = Follower(kv, lasting=not once), Place(prefix, is_prefix=True)
        while True:
            pairs = await follower.pairs(place)
            if once and not pairs:
                fail(f"there are no keys below {prefix!r}")
            items = [Item(pair.key.removeprefix(prefix), pair.value) for pair in pairs]
            try:
                files = file_names(items)
                if write_folder(folder, files):
                    say(f"{folder} has changed: {len(files)} files")
            except (ValueError, OSError) as error:
                if once:
                    fail(reason(error))
                say(f"kvnode: {reason(error)}; the folder stays as it is")
            if once:
                return
            await follower.changed()
