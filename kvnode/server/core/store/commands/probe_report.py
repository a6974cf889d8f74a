"""Stores the result of one of the cluster's checks, unless it is outdated (RC-86)."""

from typing import NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.catalog_apply import ended_by_result, store_result
from kvnode.server.core.store.commands.cluster_node import read_probers
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, fold
from kvnode.server.core.store.encoding.validation import NonEmptyName, Signed
from kvnode.server.core.store.results import Result


@since(Feature.CONFIRMED_PROBES)
class ReportProbe(NamedTuple):
    """Set the status and output of one of the cluster's checks. Result: whether they were stored.

    A server that lags or was cut off may report on an instance's previous address, or after another server
    has taken over. It cannot know that, so the report states what it is based on.
    """

    check_id: NonEmptyName
    status: str
    output: str
    prober: NonEmptyName
    """The reporting server, which must still be a prober."""
    modify_index: Signed
    """The index that the check must still have."""


@applies(
    ReportProbe,
    17,
    INTERNAL,
    touches_checks=lambda new: [fold(CLUSTER_NODE, new.check_id)],
    ends_sessions=lambda new, source: ended_by_result(
        CLUSTER_NODE, new.check_id, new.status, source
    ),
)
def report_probe(batch: Batch, index: int, command: ReportProbe) -> Steps[Result]:
    """Store a current prober's result for an unchanged check."""
    check = CatalogReader(batch).check(CLUSTER_NODE, command.check_id)
    if check is None or check.modify_index != command.modify_index:
        return Result(False, index)
    if command.prober not in read_probers(batch.get):
        return Result(False, index)
    check = check._replace(status=command.status, output=command.output)
    yield from store_result(batch, index, check)
    return Result(True, index)
