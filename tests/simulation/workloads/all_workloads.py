"""The list of all workloads. Their hooks are called in this order."""

from __future__ import annotations

from tests.simulation.workloads.acls import Acls
from tests.simulation.workloads.base import Workload
from tests.simulation.workloads.blocking_queries import BlockingQueries
from tests.simulation.workloads.catalog import Catalog
from tests.simulation.workloads.change_feed import ChangeFeed
from tests.simulation.workloads.control import Control
from tests.simulation.workloads.keys import Keys
from tests.simulation.workloads.kv_extensions import KvExtensions
from tests.simulation.workloads.long_commands import LongCommands
from tests.simulation.workloads.quotas import Quotas
from tests.simulation.workloads.restores import Restores
from tests.simulation.workloads.sessions import Sessions
from tests.simulation.workloads.standing_watches import StandingWatches
from tests.simulation.workloads.transactions import Transactions
from tests.simulation.workloads.upgrades import Upgrades

WORKLOADS: tuple[type[Workload], ...] = (
    Keys,
    StandingWatches,
    Sessions,
    Transactions,
    BlockingQueries,
    KvExtensions,
    ChangeFeed,
    Restores,
    LongCommands,
    Catalog,
    Control,
    Upgrades,
    Acls,
    Quotas,
)
