"""The result of a probe, and the thresholds at which results change a check's status."""

from typing import NamedTuple

from kvnode.server.core.store.encoding.catalog import CRITICAL, WARNING, Check


class ProbeResult(NamedTuple):
    """The status and output of one probe."""

    status: str
    output: str
    has_response: bool = True
    """False after a connection error or a timeout, which may be the prober's fault."""


class ResultCounter:
    """Counts the consecutive results of one check, and compares them with its thresholds.

    In Consul, the first probe after an agent restart sets the status. Here the stored status survives a
    restart, and changes only when a threshold is reached.
    """

    def __init__(self, check: Check) -> None:
        """Start from the check's status in the catalog."""
        self._definition = check.definition
        is_critical = check.status == CRITICAL
        # A new check has no output, and passes with its first success, as in Consul.
        has_failed = is_critical and bool(check.output)
        self._successes = 0 if has_failed else check.definition.success_before_passing
        self._failures = check.definition.failures_before_critical if is_critical else 0

    def count(self, result: ProbeResult) -> ProbeResult | None:
        """Count a result. Return the check's new status and output, or None if no threshold is reached."""
        definition = self._definition
        if result.status != CRITICAL:
            self._successes, self._failures = self._successes + 1, 0
            return result if self._successes >= definition.success_before_passing else None
        self._successes, self._failures = 0, self._failures + 1
        if self._failures >= definition.failures_before_critical:
            return result
        if 0 < definition.failures_before_warning <= self._failures:
            return result._replace(status=WARNING)
        return None
