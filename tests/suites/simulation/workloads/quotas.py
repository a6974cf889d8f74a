"""Quota workload: limits change while clients write, copy and delete keys under nested prefixes.

- The stored usage equals a count of the keys after every entry.
- No write increases a usage beyond its limit, and a rejected one changes nothing.
- A key is in at most one record of an apply, and in that of its last one.
- A plain write is rejected only if it does not fit, and a delete never is.
- The client limits that a store holds in memory equal its records.
- The copy of a sensitive key is sensitive.
"""

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.features import Feature
from kvnode.server.core.store.client_limits import read_client_limits
from kvnode.server.core.store.commands.applied import RecordApply, decoding, read_rows
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.client_limit import SetClientLimit
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.quota import SetQuota
from kvnode.server.core.store.commands.sensitive import SetSensitive, read_marks
from kvnode.server.core.store.encoding.records import KV, decode_key, key_range
from kvnode.server.core.store.quotas import read_quotas
from kvnode.server.core.store.results import RefusalReason, Refused, Value
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation

_ROOT = b"quota/"
_FOLDERS = (_ROOT + b"a/", _ROOT + b"b/")
_REASONS = (RefusalReason.KEYS_QUOTA, RefusalReason.BYTES_QUOTA)


class Quotas(Workload):
    """Checks the accounting and the enforcement of quotas."""

    name = "quotas"
    commands = (SetQuota, SetClientLimit, SetSensitive, RecordApply)
    weights = (0.0, 0.0, 0.0, 3.0)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._values: dict[bytes, bytes] = {}

    def turn(self, client: Client) -> None:
        rng = client.rng
        node = rng.choice(self.bench.up())
        folder, other = rng.sample(_FOLDERS, 2)
        key = folder + b"%d" % rng.randrange(5)
        choices: list[Command] = [KvSet(key, bytes(rng.randrange(30)))] * 8
        choices += [KvDelete(key), KvDeleteTree(folder)]
        choices.append(KvCopy(folder, other, True, rng.random() < 0.5, True, None, 99, 9999, 99))
        if node.level >= Feature.APPLIED_KEYS.level:
            prefix = rng.choice((_ROOT, folder))
            keys = ((key[len(prefix) :], rng.randrange(3)),) * rng.randrange(3)
            choices.append(RecordApply(prefix, keys, ((b"", True), (b"a/", rng.random() < 0.5))))
        if node.level >= Feature.QUOTAS.level:
            limits = rng.choice((None, 2, 5)), rng.choice((None, 60, 150))
            choices.append(SetQuota(rng.choice((_ROOT, folder)), *limits))
        if node.level >= Feature.CLIENT_LIMITS.level:
            choices.append(SetClientLimit(f"192.0.2.{rng.randrange(3)}", "", rng.randrange(3)))
        if node.level >= Feature.SENSITIVE_MARKS.level:
            choices.append(SetSensitive(rng.choice((folder, key)), rng.random() < 0.5))
        self.bench.write(client, node, rng.choice(choices))

    def committed(self, index: int, command: Command, value: Value) -> None:
        engine, before = self.bench.oracle.engine, self._values
        after = self._values = dict(
            decode_key(*row)[:2] for row in engine.scan(*key_range(KV, _ROOT))
        )
        if self.bench.oracle.client_limits != read_client_limits(engine):
            raise Violation(f"the client limits in memory are outdated at {index}")
        if isinstance(command, KvCopy) and isinstance(value, int):
            marks = read_marks(engine)
            for key in (key.decode() for key in before if key.startswith(command.source)):
                copy = command.target.decode() + key[len(command.source) :]
                if marks.covers(key) and not marks.covers(copy):
                    raise Violation(f"{command} at {index} did not mark {copy}")
        if isinstance(command, RecordApply) and value is True:
            name, applied_at = command.keys[0]
            folders = [finish(decoding(*row)) for row in read_rows(engine).items()]
            holders = [each.prefix for each in folders if command.prefix + name in each.keys]
            if holders != [command.prefix] * bool(applied_at):
                raise Violation(f"after {command} at {index}, the key is in {holders}")
        for quota in read_quotas(engine):
            old, new = _usage(before, quota.prefix), _usage(after, quota.prefix)
            if new != (quota.keys, quota.size):
                raise Violation(f"{quota} at {index}, but the usage is {new}")
            for was, now, limit in zip(old, new, (quota.keys_max, quota.bytes_max), strict=True):
                if limit is not None and now > max(was, limit):
                    raise Violation(f"{command} at {index} exceeded {quota}")
        if isinstance(value, Refused) and value.reason in _REASONS:
            self.bench.note("quota exceeded")
            if after != before or not isinstance(command, KvSet | KvCopy):
                raise Violation(f"{command} at {index} returned {value}")
            if isinstance(command, KvSet):
                needed = _usage(before | {command.key: command.value}, value.key)
                if needed[_REASONS.index(value.reason)] <= value.number:
                    raise Violation(f"{command} at {index} fits, but returned {value}")


def _usage(values: dict[bytes, bytes], prefix: bytes) -> tuple[int, int]:
    sizes = [len(key) + len(value) for key, value in values.items() if key.startswith(prefix)]
    return len(sizes), sum(sizes)
