"""Copies and moves keys for ``kvnode kv cp`` and ``mv``, or previews that."""

import shlex
from contextlib import suppress
from typing import Final, Literal, NamedTuple

from kvnode.cli.formatting import counted_keys
from kvnode.cli.hints import hint
from kvnode.cli.keys.effects import (
    effect_of,
    new_pair,
    plan_of,
    read_pairs,
    undo_if_many,
    with_effect,
)
from kvnode.cli.keys.masking import ShowValues
from kvnode.cli.keys.plans import print_dry_run
from kvnode.cli.keys.undo_hint import common_folder
from kvnode.cli.lock_holders import with_holders
from kvnode.cli.output import Output, finish, print_message
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.origin import number_in
from kvnode.client.planning.planner import transfer_doubts
from kvnode.client.routes import kv_path, make_query
from kvnode.common.sensitive import Marks
from kvnode.errors import BadRequest, KvnodeError, Reason

COPY_KEYS_DEFAULT: Final = 5000
"""The default of the setting ``copy_keys_max``, which a client cannot read."""


class Transfer(NamedTuple):
    """A copy or a move."""

    verb: Literal["copy", "move"]
    source: str
    target: str
    recurse: bool
    overwrite: bool

    async def run(
        self, kv: KvnodeClient, output: Output, *, dry_run: bool, show_values: ShowValues
    ) -> None:
        """Apply or preview the transfer, with a hint if a folder is given in place of a key."""
        try:
            if dry_run:
                await self._preview(kv, output, show_values=show_values)
            else:
                await self._apply(kv, output)
        except BadRequest:
            if self.source and not self.recurse:
                await self._suggest_recurse(kv)
            raise

    async def _suggest_recurse(self, kv: KvnodeClient) -> None:
        source, target = (name.removesuffix("/") + "/" for name in (self.source, self.target))
        with suppress(KvnodeError):  # this must not replace the error of the transfer
            if await kv.get(self.source) is None and await kv.count(source):
                hint(
                    f"{self.source} is a folder; to {self.verb} its keys, "
                    f"pass --recurse {shlex.join([source, target])}"
                )

    async def doubts(self, kv: KvnodeClient) -> list[str]:
        """Return the reasons why the transfer is probably a mistake."""
        return await transfer_doubts(
            kv.requester,
            self.verb,
            self.source,
            self.target,
            recurse=self.recurse,
            overwrite=self.overwrite,
        )

    async def _apply(self, kv: KvnodeClient, output: Output) -> None:
        """Write the keys, and report the effect."""
        await kv.requester.require_kvnode("an atomic copy or move")
        query = make_query(recurse=self.recurse, overwrite=self.overwrite)
        query = [*query, (self.verb, self.source)]
        try:
            reply = await kv.requester.request("PUT", kv_path(self.target), query, once=True)
        except BadRequest as error:
            if error.reason != Reason.SOURCE_LOCKED:
                raise
            message = await with_holders(kv, str(error), [self.source], recurse=self.recurse)
            raise BadRequest(message) from error
        count = number_in(reply.headers, "X-Kvnode-Count")
        scope = self.target if self.verb == "copy" else common_folder([self.source, self.target])
        logged = await effect_of(kv, reply, scope) if self.overwrite or count > 1 else None
        effect = logged if self.overwrite else None  # otherwise every target is new
        done = f"{'copied' if self.verb == 'copy' else 'moved'} {counted_keys(count)}"
        counts = effect._asdict() if effect else {}
        undo = undo_if_many(reply, logged, scope)
        finish(output, with_effect(done, effect), keys=count, **counts, undo=undo)

    async def _preview(self, kv: KvnodeClient, output: Output, *, show_values: ShowValues) -> None:
        """Print the changes. Raise ``BadRequest`` if the present keys would make the write fail."""
        await kv.requester.require_kvnode("an atomic copy or move")
        if self.source in ("", self.target):
            raise BadRequest("the source must not be empty, or the same as the target")
        sources = await read_pairs(kv, self.source, recurse=self.recurse)
        if not sources:
            raise BadRequest("this would fail: the source does not exist")
        copies: dict[str, KVPair] = {}
        for key, pair in sources.items():
            name = self.target + key[len(self.source) :]
            copies[name] = new_pair(name, pair.value, pair.flags, pair.ttl)
        bounds = {"start": min(copies), "end": max(copies) + " "} if self.recurse else {}
        targets = await read_pairs(kv, self.target, recurse=self.recurse, **bounds)
        removed = dict.fromkeys(sources if self.verb == "move" else ())
        if held := [key for key in removed if sources[key].session]:
            message = "this would fail: a locked key cannot be moved"
            raise BadRequest(await with_holders(kv, message, held[:1]))
        existing = min(copies.keys() & targets.keys() - removed.keys(), default=None)
        if existing and not self.overwrite:
            raise BadRequest(f"this would fail: the key {existing} exists; --overwrite replaces it")
        plan = plan_of(sources | targets, removed | copies)
        if marks := await show_values.marks(kv, plan):
            inherited = (
                copy for key, copy in zip(sources, copies, strict=True) if marks.covers(key)
            )
            marks |= Marks(frozenset(inherited))
        print_dry_run(plan, output, marks)
        if len(copies) > COPY_KEYS_DEFAULT:
            print_message(
                f"kvnode: warning: by default, the limit is {COPY_KEYS_DEFAULT} keys (copy_keys_max)"
            )
