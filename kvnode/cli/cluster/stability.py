"""Reads when the checks of services last changed, for ``kvnode health``."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from kvnode.cli.formatting import at_least
from kvnode.client import KvnodeClient
from kvnode.client.catalog_results import ServiceInstance
from kvnode.errors import ForeignResponse, KvnodeError, NotNow

COLUMNS: Final = ("unchanged_for", "changes_10m")


class Stability(NamedTuple):
    """Lower bounds on the age and the number of an instance's check changes. Unknown fields are None."""

    unchanged_s: int | None = None
    changes_10m: int | None = None

    def cells(self) -> tuple[str, str]:
        """Return the cells of ``COLUMNS``."""
        count = "unknown" if self.changes_10m is None else str(self.changes_10m)
        return at_least(self.unchanged_s), count


class Stabilities:
    """The items of ``/v1/health/changes``."""

    def __init__(self, items: Iterable[dict[str, Any]] = ()) -> None:
        self._services: defaultdict[str, dict[tuple[str, str], Stability]] = defaultdict(dict)
        self.statuses: dict[str, Counter[str]] = {}
        """The number of each service's instances by status. Empty if the server does not report it."""
        counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
        for item in items:
            name = item["ServiceName"].lower()  # a lookup finds the instances of every spelling
            if "Status" in item:
                counts[name][item["Status"]] += 1
                self.statuses[item["ServiceName"]] = counts[name]
            instances = self._services[name]
            instances[item["Node"].lower(), item["ServiceID"]] = Stability(
                item.get("UnchangedSeconds"), item.get("RecentChanges")
            )

    def of_instance(self, instance: ServiceInstance) -> Stability:
        """Return the stability of one instance."""
        instances = self._services[instance.name.lower()]
        return instances.get((instance.node.lower(), instance.service_id), Stability())

    def of_service(self, name: str) -> Stability:
        """Return the latest change and the highest count among a service's instances."""
        instances = self._services[name.lower()].values()
        ages = [each.unchanged_s for each in instances if each.unchanged_s is not None]
        counts = [each.changes_10m for each in instances if each.changes_10m is not None]
        age_s = min(ages) if ages and len(ages) == len(instances) else None
        return Stability(age_s, max(counts, default=None))


async def read_stability(kv: KvnodeClient, service: str, *, stale: bool) -> Stabilities:
    """Read the instances of one service, or of all if it is empty.

    Everything is unknown after an error, such as from a server that lacks the route. The same holds with
    ``stale``, because the route would wait for a leader. A read of all services is the command's first
    request, and raises an outage, for which the next one would wait again.
    """
    if not stale:
        try:
            query = [("service", service)] if service else []
            reply = await kv.requester.request("GET", "/v1/health/changes", query, safe=True)
            return Stabilities(reply.json())
        except (KvnodeError, ValueError, LookupError, TypeError) as error:
            if not service and isinstance(error, NotNow) and not isinstance(error, ForeignResponse):
                raise
    return Stabilities()
