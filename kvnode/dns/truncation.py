"""Chooses by chance which records an answer holds, as many as fit (Consul's rules for truncation)."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvnode.dns.settings import DnsSettings
from kvnode.dns.wire import (
    CNAME,
    POINTED_MAX,
    SRV,
    TCP_BYTES_MAX,
    UDP_BYTES,
    Question,
    Record,
    Reply,
)

_UDP_ANSWERS_MAX: Final = 8
"""Without EDNS, whatever the setting says."""
_TCP_ANSWERS_MAX: Final = 4096
_TCP_SRV_MAX: Final = 1024
_HEADER_BYTES: Final = 12
_RECORD_BYTES_MIN: Final = 16
_POINTER_BYTES: Final = 2
_UDP_SPARE: Final = 7
_TCP_SPARE: Final = 12


class Item(NamedTuple):
    """A record of the answer, and what is added for it."""

    answer: Record
    additional: tuple[Record, ...] = ()
    node: str = ""
    """Where the instance is."""
    alias: str = ""
    """The name that it has instead of an address. Its records are looked for once the item is chosen."""


class Limits(NamedTuple):
    """The settings."""

    a_records: int
    """0: none."""
    udp_answers: int
    udp_bytes: int
    says_truncated: bool

    @classmethod
    def of(cls, settings: DnsSettings) -> Limits:
        """Take them over."""
        return cls(
            settings.dns_a_record_limit,
            min(_UDP_ANSWERS_MAX, settings.dns_udp_answer_limit),
            settings.udp_bytes_max,
            settings.dns_enable_truncate,
        )


def choose(
    items: Sequence[Item],
    question: Question,
    limits: Limits,
    follow: Callable[[Item], tuple[Record, ...]],
    *,
    is_tcp: bool,
    near: str = "",
) -> Reply:
    """Return an answer with the items, or some of them; one of the node ``near`` comes first.

    ``follow`` returns the records of an item's alias.
    """
    total = len(items)
    if question.kind != SRV and limits.a_records:
        total = min(total, limits.a_records)
    is_plain = False
    if is_tcp:
        room = TCP_BYTES_MAX - _TCP_SPARE
        most = total = min(total, _TCP_SRV_MAX if question.kind == SRV else _TCP_ANSWERS_MAX)
    else:
        size = max(UDP_BYTES, min(question.udp_bytes or 0, limits.udp_bytes))
        room, most = size - _UDP_SPARE, size // _RECORD_BYTES_MIN
        if size == UDP_BYTES and total > limits.udp_answers:
            most, is_plain = limits.udp_answers, True
    most = min(total, most)
    # An alias comes first: many clients read from there on.
    is_alias = bool(items) and items[0].answer.kind == CNAME
    chosen = list(items[:most]) if is_alias else random.sample(items, most)
    if near and (own := [item for item in items if item.node == near]):
        first = random.choice(own)
        chosen = [first, *[item for item in chosen if item is not first]][:most]
    chosen = [item._replace(additional=follow(item)) if item.alias else item for item in chosen]
    begin = _HEADER_BYTES + len(question.raw)
    if len(chosen) == total and begin + _whole_length(chosen, begin) <= room:
        additional = [record for item in chosen for record in item.additional]
        return Reply(answer=[item.answer for item in chosen], additional=additional)
    return _trimmed(chosen, question, room, total, limits, is_plain=is_plain)


def _whole_length(items: list[Item], begin: int) -> int:
    """Return the length of everything, where the first answer stands at ``begin``."""
    answers = additional = 0
    for answer, added, _, _ in items:
        answers += _POINTER_BYTES + answer.length
        if added:
            owner = _owner_length(answer.target, begin + answers)
            additional += sum([owner + record.length for record in added])
    return answers + additional


def _owner_length(target: bytes, end: int) -> int:
    """Return what it takes to name the target of an answer that ends at ``end``."""
    return _POINTER_BYTES if end < POINTED_MAX else len(target)


def _trimmed(
    chosen: list[Item], question: Question, room: int, total: int, limits: Limits, *, is_plain: bool
) -> Reply:
    """Keep what fits; what is added is then the one address of each target."""
    answer: list[Record] = []
    additional: dict[bytes, Record] = {}
    end = _HEADER_BYTES + len(question.raw)
    room -= end
    named = len(question.name) if is_plain else _POINTER_BYTES
    # Up to 4,096 times: most have nothing added, and take the short way.
    for record, more, _, _ in chosen:
        length = record.length
        end += length + _POINTER_BYTES
        room -= length + named
        added = None
        if more and more[0].owner == record.target and record.target not in additional:
            added = more[0]
            room -= added.length
            room -= len(added.owner) if is_plain else _owner_length(added.owner, end)
        if room < 0 and answer:
            break
        answer.append(record)
        if added is not None:
            additional[added.owner] = added
    return Reply(
        answer=answer,
        additional=[*additional.values()],
        is_truncated=limits.says_truncated and len(answer) < total,
    )
