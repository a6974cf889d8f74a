"""Random imports, plans, moves, undos, purges and expiries by a restricted token, against a model."""

import random
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import pytest

from kvnode.client import KvnodeClient, Plan, Source
from kvnode.errors import Conflict, DoubtfulChange, StalePlan
from tests.support.replicas import ObservedReplica
from tests.support.seeds import BASE_SEED
from tests.support.server import HttpNode

KEEP_S = 30
VISIBLE = ("app/a", "app/b", "app/c", "app/db/host", "app/switches/off")
HIDDEN = "app/vault/key"
RULES = 'key_prefix "app/" { policy = "write" } key_prefix "app/vault/" { policy = "deny" }'


class Value(NamedTuple):
    text: str
    expires: bool = False


State = dict[str, Value]


class Written(NamedTuple):
    at: int
    before: State
    after: State


@dataclass
class Saved:
    changes: dict[str, Value | None]
    equal: State
    prunes: bool
    had_hidden: bool
    touched: set[str] = field(default_factory=set)


def differing(old: State, new: State) -> dict[str, Value | None]:
    return {key: new.get(key) for key in sorted(old | new) if old.get(key) != new.get(key)}


def updated(state: State, changes: dict[str, Value | None]) -> State:
    return {key: value for key, value in (state | changes).items() if value}


class Model:
    """Makes one random change at a time, and predicts its result."""

    def __init__(
        self,
        rng: random.Random,
        admin: KvnodeClient,
        team: KvnodeClient,
        replica: ObservedReplica,
        path: Path,
    ) -> None:
        self.rng, self.admin, self.team, self.path = rng, admin, team, path
        self.replica = replica
        self.state: State = {}
        self.writes: list[Written] = []
        self.erased: dict[str, int] = {}
        """For each key, the values that writes up to this index replaced are erased."""
        self.maybe_erased = 0
        """A purge follows moves, so up to this index other keys may have lost values too."""
        self.saved: Saved | None = None
        self.applied: dict[str, Value | None] = {}
        self.touched: set[str] = set()
        """The keys that were written since an apply last covered them."""
        self.seen = Counter[str]()

    async def expect(self, changes: dict[str, Value | None]) -> None:
        """Check that exactly these keys were written."""
        before, self.state = self.state, updated(self.state, changes)
        pairs = (await self.admin.source()).pairs
        assert {key: Value(p.text, bool(p.ttl)) for key, p in pairs.items()} == self.state
        if written := differing(before, self.state).keys():
            index = (await self.admin.log(limit=1)).writes[0].index
            self.writes.append(Written(index, before, self.state))
            self.touched |= written
            if self.saved:
                self.saved.touched |= written

    async def hotfix(self) -> None:
        key = self.rng.choice((*VISIBLE, HIDDEN))
        value = Value(str(self.rng.randrange(3)), self.rng.random() < 0.3)
        if self.rng.random() < 0.3 and key != HIDDEN:
            await self.admin.delete(key)
            await self.expect({key: None})
        elif value != self.state.get(key):
            value = value._replace(expires=value.expires and key != HIDDEN)
            await self.admin.put(key, value.text, ttl_s=KEEP_S / 2 if value.expires else None)
            await self.expect({key: value})

    async def _plan(self, *, prune: bool) -> tuple[Plan, dict[str, Value | None], State]:
        names = self.rng.sample(VISIBLE, self.rng.randrange(1, 5))
        files = {key: Value(str(self.rng.randrange(3))) for key in names}
        source = Source.of((key.removeprefix("app/"), value.text) for key, value in files.items())
        plan = await self.team.plan(source, "app/", prune=prune, exclude=["switches/*"])
        files.pop("app/switches/off", None)
        scope = VISIBLE[:-1] if prune else files
        changes = differing({k: v for k, v in self.state.items() if k in scope}, files)
        assert ([change.key for change in plan.changes], plan.doubts) == (list(changes), ())
        drift = {each.key for each in plan.drift}
        certain = {k for k, v in self.applied.items() if k in changes and v != self.state.get(k)}
        assert certain <= drift <= self.touched
        self.seen["drift"] += len(drift)
        return plan, changes, {key: value for key, value in files.items() if key not in changes}

    def _record(self, changes: dict[str, Value | None], equal: State) -> None:
        self.applied = {k: v for k, v in (self.applied | changes | equal).items() if v}
        self.touched -= {*changes, *equal}

    def _forget_pruned(self, kept: State) -> None:
        self.applied = {key: value for key, value in self.applied.items() if key in kept}

    async def import_files(self) -> None:
        plan, changes, equal = await self._plan(prune=(prune := self.rng.random() < 0.7))
        await self.team.apply(plan)
        await self.expect(changes)
        if prune:
            self._record(changes, equal)
            self._forget_pruned(self.state)

    async def save_plan(self) -> None:
        plan, changes, equal = await self._plan(prune=(prune := self.rng.random() < 0.7))
        await self.team.save_plan(plan, self.path)
        self.saved = Saved(changes, equal, prune, HIDDEN in self.state)

    async def apply_plan(self) -> None:
        if (saved := self.saved) is None:
            return
        is_wide = self.rng.random() < 0.5
        client = self.admin if is_wide else self.team
        scope = (*VISIBLE[:-1], *[HIDDEN] * (is_wide and not saved.had_hidden)) * saved.prunes
        stale = saved.touched & saved.changes.keys()
        stale |= {key for key, value in saved.equal.items() if self.state.get(key) != value}
        stale |= {k for k in scope if k in self.state and k not in saved.changes | saved.equal}
        is_in_place = saved.changes and self.state == updated(self.state, saved.changes)
        if stale and not is_in_place:
            with pytest.raises(StalePlan) as error:
                await client.apply_saved(self.path)
            assert error.value.keys == sorted(stale)
            self.seen["stale"] += 1
            await self.expect({})
            return
        await client.apply_saved(self.path)
        await self.expect(saved.changes)
        self._record(saved.changes, {k: v for k, v in saved.equal.items() if k not in stale})
        if saved.prunes:
            self._forget_pruned(self.state | saved.equal)

    async def move(self) -> None:
        source, target = self.rng.sample(VISIBLE, 2)
        if source in self.state and target not in self.state:
            await self.team.move(source, target)
            await self.expect({source: None, target: self.state[source]})

    async def undo(self) -> None:
        writes = [w for w in self.writes[-5:] if HIDDEN not in differing(w.before, w.after)]
        if writes:
            write = self.rng.choice(writes)
            keys = differing(write.after, write.before)
            plan = await self.team.plan_undo(write.at, "app/")
            conflicts = {key for key in keys if self.state.get(key) != write.after.get(key)}
            await self._revert(plan, keys, dict.fromkeys(keys, write.at), conflicts)

    async def roll_back(self) -> None:
        if self.writes:
            position = self.rng.randrange(max(0, len(self.writes) - 5), len(self.writes))
            write, replaced = self.writes[position], dict[str, int]()
            for later in reversed(self.writes[position + 1 :]):
                replaced |= dict.fromkeys(differing(later.before, later.after), later.at)
            replaced.pop(HIDDEN, None)
            plan = await self.team.plan_roll_back("app/", write.at)
            await self._revert(
                plan, {key: write.after.get(key) for key in replaced}, replaced, set()
            )

    async def _revert(
        self,
        plan: Plan,
        past: dict[str, Value | None],
        replaced: dict[str, int],
        conflicts: set[str],
    ) -> None:
        """Apply a plan that gives keys their ``past`` values, which were ``replaced`` at some indexes."""
        lost = {k for k, at in replaced.items() if past[k] and at <= self.erased.get(k, 0)}
        may_be_lost = {k for k, at in replaced.items() if past[k] and at <= self.maybe_erased}
        assert lost <= plan.skipped.keys() <= lost | may_be_lost
        changes = {
            k: v for k, v in past.items() if k not in plan.skipped and v != self.state.get(k)
        }
        # Once the written value is erased, the planner cannot know that a key has it again.
        unsure = {k for k in changes if self.maybe_erased > replaced[k]}
        found = {change.key for change in plan.conflicts}
        assert conflicts & changes.keys() <= found <= conflicts | unsure
        if found or (plan.skipped and changes.keys() & self.state.keys()):
            with pytest.raises(Conflict if found else DoubtfulChange):
                await self.team.apply(plan)
            self.seen["conflict" if found else "doubt"] += 1
            changes = {}
        else:
            await self.team.apply(plan)
            self.seen["reverted"] += len(changes)
        await self.expect(changes)

    async def purge(self) -> None:
        key = self.rng.choice(VISIBLE)
        await self.admin.purge_history(key)
        self.erased[key] = self.maybe_erased = (await self.admin.log(limit=0)).index

    async def wait(self) -> None:
        """Let the keys with a TTL expire, and then all earlier values."""
        self.replica.pass_time(2 * KEEP_S)
        await self.expect({key: None for key, value in self.state.items() if value.expires})
        self.maybe_erased = (await self.admin.log(limit=0)).index
        self.erased = dict.fromkeys(VISIBLE, self.maybe_erased)
        if self.writes and any(value.expires for value in self.writes[-1].before.values()):
            self.writes.clear()  # the keys may have expired in several writes


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("seed", range(8))
async def test_random_changes_follow_the_model(seed: int, tmp_path: Path) -> None:
    rng = random.Random(f"{BASE_SEED}/{seed}")
    async with (
        HttpNode(ObservedReplica(history_keep_s=KEEP_S), acls=True) as node,
        KvnodeClient(node.address, token=node.token) as admin,
    ):
        policy = await admin.acl_create("policy", {"Name": "team", "Rules": RULES})
        token = await admin.acl_create("token", {"Policies": [{"ID": policy["ID"]}]})
        async with KvnodeClient(node.address, token=token["SecretID"]) as team:
            model = Model(rng, admin, team, node.replica, tmp_path / "a.plan")
            steps = [model.hotfix, model.undo, model.apply_plan, model.import_files] * 4
            steps += [model.save_plan, model.move, model.roll_back] * 3 + [model.purge] * 2
            for _ in range(150):
                await (model.wait if rng.random() < 0.02 else rng.choice(steps))()
    assert all(model.seen[each] for each in ("drift", "stale", "reverted")), model.seen
