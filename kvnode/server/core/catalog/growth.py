"""Limits how far the checks of a service or node can grow over many requests.

Each check stores a copy of its service's name and tags, so a small request can write a large amount of data,
and a read of one service instance decodes all of its checks. Neither cost is visible in the request alone.
The leader therefore compares each catalog write with the stored checks, and with the writes that it has
proposed but not applied yet, before it proposes the write.

Data from older versions may exceed the limits already. A write is rejected only if it increases a quantity
that is above its limit afterwards, so such data can still be updated, reduced and deleted.
"""

from collections import deque

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.errors import BadRequest
from kvnode.server.core.catalog.validation import encoded_size
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, unwrap
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import (
    MAINTENANCE,
    Check,
    Service,
    check_key,
    decode_check,
    fold,
)
from kvnode.server.core.store.encoding.records import BY_SERVICE, CHECKS
from kvnode.server.core.store.encoding.results import packed_size
from kvnode.server.core.store.store import Store


class _Owner:
    """A service, or a node if the service ID is empty."""

    def __init__(self, node: str, service_id: str) -> None:
        self.node = node
        self.service_id = service_id
        self.key = fold(node, service_id)

    def __str__(self) -> str:
        node = f"node {quote(self.node[:100])}"
        return f"service {quote(self.service_id[:100])} on {node}" if self.service_id else node


class _Usage:
    """The checks of one owner, and the fields of the service that each of them copies."""

    def __init__(self, checks: dict[bytes, int], tags: int = 0, copied_bytes: int = 0) -> None:
        self.checks = checks
        """The stored size in bytes, by folded check ID."""
        self.tags = tags
        self.copied_bytes = copied_bytes

    def with_checks(self, checks: dict[bytes, int]) -> _Usage:
        return _Usage(checks, self.tags, self.copied_bytes)

    def merged(self, other: _Usage) -> _Usage:
        """Add a write that may still fail, so the service counts with the larger of its two sizes."""
        return _Usage(
            self.checks | other.checks,
            max(self.tags, other.tags),
            max(self.copied_bytes, other.copied_bytes),
        )

    def quantities(self, owner: _Owner) -> tuple[tuple[limits.Limit, int], ...]:
        """Return each limit with the quantity that it applies to."""
        count = len(self.checks)
        return (
            (limits.SERVICE_CHECKS if owner.service_id else limits.NODE_CHECKS, count),
            (limits.COPIED_TAGS, count * self.tags),
            (limits.COPIED_TAGS_SIZE, count * self.copied_bytes),
            (limits.CHECKS_SIZE, sum(self.checks.values())),
        )


class GrowthGuard:
    """Admits or rejects catalog writes on the leader."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._in_flight: deque[tuple[int, bytes]] = deque()
        """The log index and owner key of each admitted change that is not applied yet, in order."""
        self._changes: dict[bytes, deque[_Usage]] = {}
        """The same changes by owner key."""
        self._cache: dict[bytes, _Usage] = {}
        """Stored and in-flight usage by owner key. It is valid until the next entry is applied."""
        self._cached_at = -1

    def admit(self, command: Command, index: int) -> BadRequest | None:
        """Return the error for a command that exceeds a limit, or None if it may be proposed.

        An admitted command counts as in flight until the store has applied ``index``.
        """
        registrations = _registrations(command)
        if not registrations:
            return None
        self._drop_applied()
        write = _Write(self._store, self._cache, self._changes)
        try:
            if len(registrations) > 1 or not write.add_if_neutral(registrations[0]):
                for registration in registrations:
                    write.add(registration)
        except limits.LimitError as error:
            return BadRequest(f"Invalid registration: {error}")
        self._cache.update(write.usage)
        for key, change in write.changes:
            self._in_flight.append((index, key))
            self._changes.setdefault(key, deque()).append(change)
        return None

    def _drop_applied(self) -> None:
        applied = self._store.applied_index
        if applied != self._cached_at:
            self._cache, self._cached_at = {}, applied
        while self._in_flight and self._in_flight[0][0] <= applied:
            _, key = self._in_flight.popleft()
            self._changes[key].popleft()
            if not self._changes[key]:
                del self._changes[key]


def _registrations(command: Command) -> list[Register]:
    """Return the registrations in a command. Deletions earn no credit, because they may fail."""
    registrations = DECLARATIONS[type(inner := unwrap(command))].registrations
    # An operator must be able to enable maintenance mode however many checks there are.
    return [
        each
        for each in (registrations(inner) if registrations else [])
        if not any(check.is_local and check.type == MAINTENANCE for check in each.checks)
    ]


class _Write:
    """Accumulates the effect of one command, which may hold several registrations."""

    def __init__(
        self, store: Store, cache: dict[bytes, _Usage], in_flight: dict[bytes, deque[_Usage]]
    ) -> None:
        self._engine = store.engine
        self._catalog = CatalogReader(store.engine)
        self._cache = cache
        self._in_flight = in_flight
        self._written_bytes = 0
        self._stored_checks = 0
        self.usage: dict[bytes, _Usage] = {}
        """The usage after this command, by owner key."""
        self.changes: list[tuple[bytes, _Usage]] = []

    def add_if_neutral(self, registration: Register) -> bool:
        """Add a registration without scanning its owner's checks, if it can increase no quantity.

        That is the case if it changes nothing that the checks copy, and enlarges none of them.
        """
        service, checks = registration.service, registration.checks
        if service is None and not checks:
            return False
        service_id = checks[0].service_id if service is None else service.service_id
        key = fold(registration.node, service_id)
        if checks and (key in self._cache or key in self._in_flight):
            return False  # the stored sizes may be outdated
        stored = self._catalog.service(registration.node, service_id) if service_id else None
        if service is not None and (
            stored is None or stored.name != service.name or stored.tags != service.tags
        ):
            return False
        change = _Usage({}) if stored is None else _of_service(stored)
        for check in checks:
            size = encoded_size(check) + change.copied_bytes
            if fold(check.node, check.service_id) != key or size > self._stored_size(check):
                return False
            change.checks[fold(check.check_id)] = size
        if checks:
            limits.WRITTEN_CHECKS_SIZE.check(sum(change.checks.values()))
        self.changes.append((key, change))
        return True

    def _stored_size(self, check: Check) -> int:
        """Return the size of the check that a new one replaces under the same owner, or 0."""
        raw = check_key(check.node, check.check_id)
        record = self._engine.get(raw)
        if record is None or fold(decode_check(raw, record).service_id) != fold(check.service_id):
            return 0
        return len(record)

    def add(self, registration: Register) -> None:
        """Add one registration, or raise ``LimitError``."""
        service = registration.service
        sizes: dict[bytes, tuple[_Owner, dict[bytes, int]]] = {}
        service_key = None
        if service is not None:
            owner = _Owner(registration.node, service.service_id)
            service_key = owner.key
            sizes[service_key] = owner, {}
        for check in registration.checks:
            owner = _Owner(check.node, check.service_id)
            sizes.setdefault(owner.key, (owner, {}))[1][fold(check.check_id)] = encoded_size(check)
        for key, (owner, checks) in sizes.items():
            is_written = key == service_key
            self._add_checks(
                owner,
                checks,
                service if is_written else None,
                replace=is_written and registration.replace_checks,
            )

    def _add_checks(
        self, owner: _Owner, sizes: dict[bytes, int], service: Service | None, *, replace: bool
    ) -> None:
        before = self._usage(owner)
        if service is not None and not sizes and not before.checks:
            # Without checks no limit applies, but later checks copy the fields of this service.
            self._record(owner, before, _of_service(service))
            return
        # A registration writes its service before its checks, so they copy the new tags.
        copied = before if service is None else _of_service(service)
        change = copied.with_checks(
            {check_id: size + copied.copied_bytes for check_id, size in sizes.items()}
        )
        after = change if replace else change.with_checks(before.checks | change.checks)
        for (limit, new), (_, old) in zip(
            after.quantities(owner), before.quantities(owner), strict=True
        ):
            if new > old:
                try:
                    limit.check(new)
                except limits.LimitError as error:
                    raise limits.LimitError(f"{owner}: {error}") from error
        self._written_bytes += sum(change.checks.values())
        limits.WRITTEN_CHECKS_SIZE.check(self._written_bytes)
        self._record(owner, before, change)

    def _record(self, owner: _Owner, before: _Usage, change: _Usage) -> None:
        key = owner.key
        self.usage[key] = before.merged(change)
        self.changes.append((key, change))

    def _usage(self, owner: _Owner) -> _Usage:
        key = owner.key
        usage = self.usage.get(key) or self._cache.get(key)
        if usage is None:
            usage = self._stored(owner)
            for change in self._in_flight.get(key, ()):
                usage = usage.merged(change)
            self._cache[key] = usage
        return usage

    def _stored(self, owner: _Owner) -> _Usage:
        """Read the usage from the store, without decoding the checks."""
        ids = self._catalog.rest(BY_SERVICE, owner.key + b"\0")
        if self._stored_checks:  # a single owner must stay writable, however many checks it has
            limits.AFFECTED_CHECKS.check(self._stored_checks + len(ids))
        self._stored_checks += len(ids)
        prefix = CHECKS + fold(owner.node) + b"\0"
        checks = {check_id: len(self._engine.get(prefix + check_id) or b"") for check_id in ids}
        service = self._catalog.service(owner.node, owner.service_id) if owner.service_id else None
        return _Usage(checks) if service is None else _of_service(service).with_checks(checks)


def _of_service(service: Service) -> _Usage:
    return _Usage({}, len(service.tags), packed_size((service.name, service.tags)))
