"""The list of all workloads. Their hooks are called in this order."""

from tests.suites.simulation.workloads.acls import Acls
from tests.suites.simulation.workloads.base import Workload
from tests.suites.simulation.workloads.blocking_queries import BlockingQueries
from tests.suites.simulation.workloads.catalog import Catalog
from tests.suites.simulation.workloads.change_feed import ChangeFeed
from tests.suites.simulation.workloads.control import Control
from tests.suites.simulation.workloads.handovers import Handovers
from tests.suites.simulation.workloads.heartbeats import Heartbeats
from tests.suites.simulation.workloads.keys import Keys
from tests.suites.simulation.workloads.kv_extensions import KvExtensions
from tests.suites.simulation.workloads.long_commands import LongCommands
from tests.suites.simulation.workloads.quotas import Quotas
from tests.suites.simulation.workloads.restores import Restores
from tests.suites.simulation.workloads.sessions import Sessions
from tests.suites.simulation.workloads.standing_watches import StandingWatches
from tests.suites.simulation.workloads.transactions import Transactions
from tests.suites.simulation.workloads.upgrades import Upgrades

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
    Handovers,
    Heartbeats,
)
