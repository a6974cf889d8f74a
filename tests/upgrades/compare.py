"""Compares a newer version's response with the one recorded from an older version."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kvnode.acl.builtin import READ_ONLY_ID
from tests.upgrades.volumes import Exchange


def differences(older: Exchange, newer: Exchange) -> list[str]:
    """List the changes that could break an existing client. New response fields are allowed."""
    about = f"{older.method} {older.target}"
    body = newer.body
    if (
        older.target == "/v1/acl/policies"
        and isinstance(body, list)
        and len(body) > len(older.body)
    ):
        body = [each for each in body if each["ID"] != READ_ONLY_ID]  # built in since 0.3.0
    return [
        f"{about}: {what}"
        for what in (
            *missing(older.status, newer.status, "status"),
            *missing(older.headers, newer.headers, "headers"),
            *missing(older.body, body, "body"),
        )
    ]


def missing(older: Any, newer: Any, where: str) -> Iterator[str]:
    """Yield each place where ``newer`` lacks or changes a value of ``older``."""
    if isinstance(older, dict) and isinstance(newer, dict):
        for name, value in older.items():
            if name in newer:
                yield from missing(value, newer[name], f"{where}.{name}")
            else:
                yield f"{where}.{name} is missing"
    elif isinstance(older, list) and isinstance(newer, list) and len(older) == len(newer):
        for number, value in enumerate(older):
            yield from missing(value, newer[number], f"{where}[{number}]")
    elif older != newer or type(older) is not type(newer):
        yield f"{where}: {older!r:.200} became {newer!r:.200}"
