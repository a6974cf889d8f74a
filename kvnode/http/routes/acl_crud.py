"""Reads and changes of tokens, policies and the like, as operations of routes.

A change is checked against the rows that this node knows once it is up to date, and takes effect only if no
row has changed since (``kvnode.store.commands.acl``); else it is checked again.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable, Hashable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

from kvnode.acl.filtered_store import judge
from kvnode.acl.lookup import each_logged_in, find_all
from kvnode.acl.models import (
    KINDS,
    SECRET,
    AuthMethod,
    BindingRule,
    Policy,
    Role,
    Token,
    hashed,
    put,
)
from kvnode.errors import PermissionDenied
from kvnode.http.listing.json_stream import Document, Items
from kvnode.http.messages import Response, dump_json, json_answer
from kvnode.http.operations import REGISTRY, Found, Listing, Read, Request, Watch, Write
from kvnode.http.query_options import NO_OPTIONS, Options
from kvnode.http.route_permissions import ACL_WRITE
from kvnode.http.routes.acl_requests import stamp
from kvnode.net.api_error import Refusal
from kvnode.replica.facade import ReplicaFacade
from kvnode.replica.futures import catch_up, wait_for
from kvnode.scheduling import budget_table
from kvnode.scheduling.budget import Share
from kvnode.scheduling.steps import Job, Steps, finish, take_share
from kvnode.store.commands.acl import ACL_INDEX, AclPut, AclWrite, read_acl_index
from kvnode.store.engine import Engine
from kvnode.store.results import Refused, Result
from kvnode.store.view import View

V = TypeVar("V")
D = TypeVar("D", Policy, Role, AuthMethod, BindingRule)

_LOOKED_AT: Final = 100
"""So many tokens are looked at, and at most removed, when a new one is made."""
_ROWS_A_TURN: Final = 1000
"""So many are looked at in one turn of the loop by a change that is made in turns."""
_TRIES_IN_TURNS: Final = 5
"""After others have come between so often, it is made in one turn: logins that never pause must not keep an
auth method from being deleted."""


class Change(NamedTuple):
    """What a request wants to be changed."""

    puts: Sequence[AclPut]
    removals: Sequence[tuple[str, str]]
    document: Callable[[int], Any]
    """Gives the answer, JSON or a ``Response``, from the index at which it was done."""

    def command(self, as_of: int) -> AclWrite:
        """Return what makes it, unless any row has changed after an index."""
        return AclWrite(as_of, tuple(self.puts), tuple(self.removals))

    def answer(self, result: Result) -> Response:
        """Say that it was made."""
        answer = self.document(result.index)
        return answer if isinstance(answer, Response) else json_answer(answer)


Plan = Callable[[Engine], Change]
"""Judges a request by the rows that there are."""
LongPlan = Callable[[Engine], Change | Steps[Change]]
"""The same, perhaps with a step for each row. No scan is open between two steps."""
_ReadIndex = Callable[[Callable[[bytes], bytes | None]], int]


class AclRows:
    """The rows of a cluster, seen whole: who may ask is said by the routes' needs."""

    def __init__(self, replica: ReplicaFacade, read_index: _ReadIndex = read_acl_index) -> None:
        """``read_index`` returns the index of the last change to the rows in question."""
        self._read_index = read_index
        self._replica = replica
        self._in_thread = asyncio.Lock()
        """One job at a time: each thread takes the interpreter from the loop."""

    def read(
        self,
        request: Request,
        find: Callable[[Engine], V | None],
        show: Callable[[Engine, V], Any],
        missing: Refusal | None = None,
    ) -> Read:
        """Answer with what is found, as JSON, or with ``missing``; without that as one who may not see it."""
        options = request.options.judged()

        def answer(*_: object) -> Found:
            engine = self._replica.store.engine
            found = find(engine)
            if found is None:
                raise missing or PermissionDenied("ACL not found")
            return Found(self._read_index(engine.get), dump_json(show(engine, found)))

        return Read(options, answer, self._watch(options))

    def list(
        self, request: Request, question: Hashable, each: Callable[[View], Iterator[Any]]
    ) -> Read:
        """Respond with an array. ``each`` yields the items, and None for a row that is left out."""
        options = request.options.judged()
        document = Document(
            question, lambda view: (self._read_index(view.get), Items(each(view))), options.pretty
        )

        def answer(*_: object) -> Listing:
            return Listing(document, store=self._replica.store)

        return Read(options, answer, self._watch(options))

    def _watch(self, options: Options) -> Watch | None:
        def has_news(*_: object) -> bool:
            return self._read_index(self._replica.store.engine.get) > options.index

        # The prefix also matches the index of prepared queries, so not every change is news.
        watch = Watch(REGISTRY, ACL_INDEX.encode(), True, has_news, patient=True)
        return watch if options.index else None

    def change(self, plan: Plan) -> Read:
        """Judge a change by what is known now, and make it if that still holds in the log."""

        def answer(*_: object) -> Write:
            engine = self._replica.store.engine
            as_of = self._read_index(engine.get)
            change = plan(engine)
            return Write(change.command(as_of), change.answer, anew=self.change(plan))

        return Read(NO_OPTIONS, answer)

    async def change_in_turns(self, request: Request, plan: LongPlan) -> Response:
        """Do as ``change`` for a request that needs ``ACL_WRITE``, and let others run meanwhile."""
        replica, tries = self._replica, 0
        while True:
            await catch_up(replica)
            judge(request.store(), ACL_WRITE(request, replica.store))
            as_of = self._read_index(replica.store.engine.get)
            found = plan(replica.store.engine)
            tries += 1
            change: Change | None
            if isinstance(found, Change):
                change = found
            else:
                change = finish(found) if tries > _TRIES_IN_TURNS else await self._in_turns(found)
            if change is not None:
                result = await wait_for(partial(replica.write, change.command(as_of)))
                if not isinstance(result.value, Refused):
                    return change.answer(result)

    async def change_after(self, job: Job, request: Request, plan: LongPlan) -> Response:
        """Do the same once a thread has done a job, which makes the plan short."""
        async with self._in_thread:
            await asyncio.to_thread(job)
        return await self.change_in_turns(request, plan)

    async def _in_turns(self, steps: Steps[Change]) -> Change | None:
        """Follow a plan to its end; None: the rows have changed meanwhile, or were replaced."""
        store, share = self._replica.store, Share(budget_table.ACL_CHANGE_S)
        engine, as_of = store.engine, self._read_index(store.engine.get)
        while store.engine is engine and self._read_index(engine.get) == as_of:
            try:
                take_share(steps, _ROWS_A_TURN, share.has_time)
            except StopIteration as end:
                change: Change = end.value
                await asyncio.sleep(0)  # to propose thousands of rows takes a turn of its own
                return change
            await asyncio.sleep(0)
        return None


def without_method(name: str, engine: Engine) -> Steps[Change]:
    """Remove an auth method, its binding rules, and the tokens that it gave."""
    rows = [(KINDS[AuthMethod], name)]
    for rule in find_all(engine, BindingRule):
        if rule.method == name:
            rows.append((KINDS[BindingRule], rule.row_id))
        yield
    secrets = []
    for found in each_logged_in(engine, name):
        if found is not None:
            rows.append((KINDS[Token], found[0]))
            secrets.append(found[1])
        yield
    # RocksDB takes all rows in one step, which is shorter if they come in order.
    rows += [(SECRET, secret) for secret in sorted(secrets)]
    return Change((), rows, lambda _: True)


def replacing(former: D | None, value: D, show: Callable[[D], Any]) -> Change:
    """Put a value in the place of the former one with its id, if there is one, and answer with it."""
    made = value._replace(create_index=former.create_index if former else 0)
    return Change([put(value)], (), lambda index: show(at(made, index)))


def new_token(secret: str) -> Token:
    """Make a token without rights."""
    return Token(str(uuid.uuid4()), hashed(secret), created=stamp(datetime.now(UTC)))


def ended(engine: Engine, now: datetime, near: str) -> list[tuple[str, str]]:
    """Find some tokens whose time is over: whoever makes a new one removes them.

    Few are looked at, those that follow the id of the new one. Ids are random, so each has its turn.
    """
    some = islice(chain(find_all(engine, Token, near), find_all(engine, Token)), _LOOKED_AT)
    return list(
        dict.fromkeys([row for token in some if token.is_over(now) for row in rows_of(token)])
    )


def rows_of(token: Token) -> list[tuple[str, str]]:
    """Return what to remove with a token."""
    return [(KINDS[Token], token.row_id), (SECRET, token.secret)]


def at(value: Any, index: int) -> Any:
    """Return a value as it is once it was written at an index."""
    return value._replace(create_index=value.create_index or index, modify_index=index)
