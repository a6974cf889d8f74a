"""The logger of this package."""

from __future__ import annotations

import logging
from typing import Final

logger: Final = logging.getLogger("kvnode.raftos")
