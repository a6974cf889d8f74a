"""Reads the keys and values that an import produces."""

from kvnode.common.formats import Item


def values(items: list[Item]) -> dict[str, bytes]:
    return {item.key: item.value for item in items}
