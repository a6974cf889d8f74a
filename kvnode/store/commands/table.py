"""The complete command tables.

The tables in ``base`` are filled as command modules are imported. This module imports all of them, so
use it to look up a command of any kind.
"""

from __future__ import annotations

from kvnode.store.commands import (
    acl,
    catalog_apply,
    cluster,
    history,
    idempotency,
    kv,
    kv_extra,
    purge,
    restore,
    sessions,
    txn_apply,
)
from kvnode.store.commands.base import HANDLERS, IDEMPOTENT_KINDS, KINDS, NUMBERS

MODULES = (
    kv,
    sessions,
    txn_apply,
    catalog_apply,
    cluster,
    history,
    kv_extra,
    idempotency,
    restore,
    acl,
    purge,
)

__all__ = ["HANDLERS", "IDEMPOTENT_KINDS", "KINDS", "MODULES", "NUMBERS"]
