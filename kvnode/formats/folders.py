"""A folder with a file for each key: ``db/host`` is the file ``host`` in the folder ``db``.

Left out when it is read: ``.git``, and names that begin with two dots, which Kubernetes' volumes and ``kvnode
sync`` use for themselves. So no key may be called like that when a folder is written.
"""

from __future__ import annotations

import os
import shutil
import uuid
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from kvnode.formats.items import Item
from kvnode.limits import LINKED_DATA

DATA: Final = "..data"
"""Link to the folder that holds the present state, in a ConfigMap's volume and below ``kvnode sync``."""
_VERSION: Final = "..version-"
_NAME_BYTES_MAX: Final = 255


def read_folder(folder: Path) -> list[Item]:
    """Return every file below a folder, by its path.

    Raises:
        ValueError: An entry is not a file, a link leads out of the folder, or links repeat too much data.
        OSError: It cannot be read.
    """
    root = folder.resolve()
    if (folder / DATA).is_dir():
        folder = (folder / DATA).resolve()  # one state, also while it is being replaced
        if not _is_within(folder, root):
            raise ValueError(f"{root / DATA}: a link out of the folder")
        root = folder
    items, seen, repeated = [], set(), 0
    for path in _files(folder, root):
        status = path.stat()
        if (status.st_dev, status.st_ino) in seen:
            repeated += status.st_size
            LINKED_DATA.check(repeated)
        seen.add((status.st_dev, status.st_ino))
        items.append(Item(path.relative_to(folder).as_posix(), path.read_bytes()))
    return items


def _files(folder: Path, root: Path) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        if is_left_out(path.name):
            continue
        if path.is_dir() and not path.is_symlink():
            yield from _files(path, root)
        elif path.is_file() and _is_within(path.resolve(), root):
            yield path
        elif path.is_symlink():
            raise ValueError(f"{path}: a link to a folder, to nothing, or out of the folder")
        else:
            raise ValueError(f"{path} is no file")


def _is_within(path: Path, root: Path) -> bool:
    """Whether a link's target may be read: a folder from elsewhere may hold links to anybody's secrets."""
    return path.is_relative_to(root) and ".git" not in path.relative_to(root).parts


def is_left_out(name: str) -> bool:
    """Whether a file or folder of this name is none of the configuration's."""
    return name == ".git" or name.startswith("..")


def file_names(items: Sequence[Item]) -> dict[str, bytes]:
    """Return the files for items, by their paths. An empty key that ends in a slash is a folder: none.

    Raises:
        ValueError: A key cannot be a file below a folder.
    """
    files = {i.key: i.value for i in items if i.value or not (i.key.endswith("/") or not i.key)}
    for key in files:
        why = _obstacle(key)
        if why:
            raise ValueError(f"{key!r} cannot be a file: {why}")
        parts = key.split("/")
        above = next((a for n in range(1, len(parts)) if (a := "/".join(parts[:n])) in files), None)
        if above is not None:
            raise ValueError(f"{key!r} cannot be a file: {above!r} is one, and no folder")
    return files


def _obstacle(key: str) -> str:
    for name in key.split("/"):
        if name in ("", "."):
            return "a part of it has no name"
        if is_left_out(name):
            return f"{name!r} is no name for a file here"
        if "\0" in name or len(os.fsencode(name)) > _NAME_BYTES_MAX:
            return "a part of it is too long, or has a zero byte"
    return ""


def write_folder(folder: Path, files: Mapping[str, bytes]) -> bool:
    """Replace all files of a folder in one step, and return whether anything changed.

    The files lie in a folder of their own, to which the link ``..data`` leads; links beside it have the names
    of the files. Exchanging that one link changes all of them, as in a ConfigMap's volume.

    Raises:
        ValueError: Something else has the name of one of them. Nothing was changed.
        OSError: They cannot be written. What was there before is still there.
    """
    folder.mkdir(parents=True, exist_ok=True)
    names = {name.partition("/")[0] for name in files}
    for name in names:
        if os.path.lexists(folder / name) and not _is_ours(folder / name):
            raise ValueError(f"{folder / name} is there already, and is none of the store's")
    data = folder / DATA
    is_new = not data.is_dir() or {i.key: i.value for i in read_folder(folder)} != files
    if is_new:
        version = folder / f"{_VERSION}{uuid.uuid4().hex}"
        version.mkdir()
        try:
            for name, value in files.items():
                (version / name).parent.mkdir(parents=True, exist_ok=True)
                (version / name).write_bytes(value)
            _link(data, version.name)
        except OSError:
            shutil.rmtree(version, ignore_errors=True)  # a full disk would stay full
            raise
    for name in names:
        if not os.path.lexists(folder / name):
            _link(folder / name, f"{DATA}/{name}")
    present = data.resolve()
    for path in [*folder.iterdir()]:
        if _is_ours(path) and path.name not in names:
            path.unlink()
        elif path.name.startswith(_VERSION) and path.resolve() != present:
            shutil.rmtree(path, ignore_errors=True)
    return is_new


def _is_ours(path: Path) -> bool:
    return path.is_symlink() and os.readlink(path) == f"{DATA}/{path.name}"


def _link(path: Path, target: str) -> None:
    """Create or exchange a link in one step."""
    fresh = path.with_name(f"..new-{uuid.uuid4().hex}")
    try:
        fresh.symlink_to(target)
        fresh.replace(path)
    finally:
        fresh.unlink(missing_ok=True)
