"""Finds a setting that two layers spell differently, such as ``db: {url: a}`` and ``db.url: b``.

Spring reads both as one setting, but they are two keys, so the later layer would not override the earlier
one. Names are not split at dots, because a dot is often part of a name, as in ``example.com``.
"""

import re
from collections.abc import Sequence
from typing import Final

from kvnode.common.formats.items import Item

_INDEX: Final = re.compile(r"\[(\d+)\]")
_IN_LIST: Final = re.compile(r"\.\d+(\.|$)")
_NAMED_MAX: Final = 5


def check_spellings(merged: Sequence[Item], layers: Sequence[Sequence[Item]]) -> None:
    """Raise ``ValueError`` if keys of different layers give one setting different values."""
    layer_of = {item.key: number for number, layer in enumerate(layers) for item in layer}
    settings: dict[str, list[Item]] = {}
    clashes: dict[str, None] = {}
    for item in sorted((i for i in merged if i.key in layer_of), key=lambda i: layer_of[i.key]):
        name = _INDEX.sub(r".\1", item.key).replace("/", ".")
        # The first item stands for its list, which a plain value or an empty list replaces.
        for setting in {name, name.removesuffix(".0")}:
            for other in settings.setdefault(setting, []):
                is_same_spelling = other.key.removesuffix("/0") == item.key.removesuffix("/0")
                is_later = layer_of[other.key] != layer_of[item.key]
                # Equal items can belong to lists of different lengths.
                differs = other.value != item.value or _IN_LIST.search(name)
                if is_later and differs and not is_same_spelling:
                    clashes[f"{item.key} would not replace {other.key}"] = None
            settings[setting].append(item)
    if clashes:
        more = f", and {len(clashes) - _NAMED_MAX} more" if len(clashes) > _NAMED_MAX else ""
        raise ValueError(
            f"{', '.join(list(clashes)[:_NAMED_MAX])}{more}; spell a setting alike in all layers, or "
            "store both keys with --force"
        )
