"""The rule by which ``exec``, ``sync``, ``render`` and ``kv export`` select and name the keys of a prefix.

``shop`` means the folder ``shop/`` if that exists. Otherwise it is a partial name, such as ``app/DB_`` or
``up/web`` for ``up/web1/``. Of the folders, a partial name selects only those that add a number, so ``shop``
never selects ``shop-prod/`` or ``shopping/``. Folder markers, the empty keys that web UIs create, are
omitted, and so are the markers of ``lock --once-per``.
"""

import re
from collections.abc import Sequence
from typing import Final

from kvnode.cli.streams import print_message
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.client.run_markers import is_run_marker
from kvnode.common.formats import Item
from kvnode.errors import PermissionDenied

_NUMBERED: Final = re.compile(r"[\W_]\d+|\d+([\W_].*)?", re.DOTALL)
"""The rest of a folder's name that only numbers it, as in ``web-2``, ``web1`` and ``web1.example``."""


async def resolve_prefix(
    kv: KvnodeClient, given: str, mode: Consistency = "default", *, prefer_folder: bool = False
) -> str:
    """Return the literal prefix that the user means.

    With ``prefer_folder``, other folders alone do not make a word a partial name.
    """
    name = given.strip("/")
    folder = f"{name}/" if name else ""
    if given.endswith("/") or not name:
        return folder
    try:
        keys = await kv.keys(name, separator="/", consistency=mode)
    except PermissionDenied:
        return folder  # the token may be limited to the folder; if not, reading it fails too
    if folder in keys:
        return folder
    if prefer_folder and name[-1].isalnum() and all(key == name or key[-1] == "/" for key in keys):
        return folder
    others = [key for key in keys if _is_in_other_folder(name, key)]
    if others and any(_selects(name, key) for key in keys):
        print_message(f"kvnode: warning: {name!r} does not select folders such as {others[0]!r}")
    return name


def narrow_to_folder(prefix: str, pairs: Sequence[KVPair]) -> str:
    """Return the folder in place of a partial name, if it has been created since the name was resolved."""
    is_folder = prefix[-1:] not in ("", "/") and any(p.key.startswith(f"{prefix}/") for p in pairs)
    return f"{prefix}/" if is_folder else prefix


def relative_items(prefix: str, pairs: Sequence[KVPair]) -> list[Item]:
    """Return the pairs that a resolved prefix selects, with the prefix removed from their keys.

    Raises:
        ValueError: The prefix matches only folders that it does not select.
    """
    prefix = narrow_to_folder(prefix, pairs)
    pairs = [pair for pair in pairs if pair.value or not pair.key.endswith("/")]
    pairs = [pair for pair in pairs if not is_run_marker(pair)]
    items = [
        Item(p.key.removeprefix(prefix), p.value, p.flags) for p in pairs if _selects(prefix, p.key)
    ]
    if not items and (
        other := next((p.key for p in pairs if _is_in_other_folder(prefix, p.key)), "")
    ):
        is_longer_word = other[len(prefix)].isalnum()
        end = other.index("/", len(prefix)) if is_longer_word else len(prefix)
        raise ValueError(
            f"the prefix {prefix!r} is ambiguous; write {prefix + '/'!r} for that folder, which is empty, "
            f"or {other[: end + 1]!r} for keys such as {other!r}"
        )
    return items


def _selects(prefix: str, key: str) -> bool:
    if not prefix[-1:].isalnum():
        return key.startswith(prefix)
    return key != prefix and not _is_in_other_folder(prefix, key)


def _is_in_other_folder(prefix: str, key: str) -> bool:
    """Whether a key is in a folder whose name continues the prefix with more than a number."""
    rest, slash, _ = key.removeprefix(prefix).partition("/")
    if not (slash and prefix[-1:].isalnum()):
        return False
    if prefix[-1].isdigit() and rest[:1].isalnum():
        return len(rest) > 1 or rest.isdigit()  # web1 selects web1a, but not web10 or web1backup
    return not _NUMBERED.fullmatch(rest)
