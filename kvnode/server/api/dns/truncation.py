"""Picks a random subset of records that fits into a response, following Consul's truncation rules."""

import random
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvnode.server.api.dns.settings import DnsSettings
from kvnode.server.api.dns.wire import (
    CNAME,
    POINTED_MAX,
    SRV,
    TCP_BYTES_MAX,
    UDP_BYTES,
    DnsReply,
    Question,
    ResourceRecord,
)

_UDP_ANSWERS_MAX: Final = 8
"""The maximum number of answers without EDNS, even if ``dns_udp_answer_limit`` is higher."""
_TCP_ANSWERS_MAX: Final = 4096
_TCP_SRV_MAX: Final = 1024
_HEADER_BYTES: Final = 12
_RECORD_BYTES_MIN: Final = 16
_POINTER_BYTES: Final = 2
_UDP_MARGIN_BYTES: Final = 7
_TCP_MARGIN_BYTES: Final = 12
"""Consul leaves these margins unused. They are too small for most OPT records."""


class AnswerItem(NamedTuple):
    """An answer record and its additional records."""

    answer: ResourceRecord
    additional: tuple[ResourceRecord, ...] = ()
    node: str = ""
    """The name of the node that runs the instance."""
    alias: str = ""
    """The host name of an instance that has no IP address. It is resolved only if the item is chosen."""


class ResponseLimits(NamedTuple):
    """The settings that limit the size of a response."""

    a_records: int
    """The maximum number of address records. 0 means no limit."""
    udp_answers: int
    udp_bytes: int
    sets_truncated_flag: bool

    @classmethod
    def of(cls, settings: DnsSettings) -> ResponseLimits:
        """Extract the limits from the settings."""
        return cls(
            settings.dns_a_record_limit,
            min(_UDP_ANSWERS_MAX, settings.dns_udp_answer_limit),
            settings.dns_udp_bytes_max,
            settings.dns_enable_truncate,
        )


def choose(
    items: Sequence[AnswerItem],
    question: Question,
    limits: ResponseLimits,
    follow: Callable[[AnswerItem], tuple[ResourceRecord, ...]],
    *,
    is_tcp: bool,
    near: str = "",
) -> DnsReply:
    """Build a reply from as many items as fit. An item on the node ``near`` comes first.

    ``follow`` resolves an item's alias to its records.
    """
    total = len(items)
    if question.kind != SRV and limits.a_records:
        total = min(total, limits.a_records)
    is_plain = False
    if is_tcp:
        free = TCP_BYTES_MAX - max(_TCP_MARGIN_BYTES, question.opt_bytes)
        count_max = total = min(total, _TCP_SRV_MAX if question.kind == SRV else _TCP_ANSWERS_MAX)
    else:
        size = question.udp_limit(limits.udp_bytes)
        free = size - max(_UDP_MARGIN_BYTES, question.opt_bytes)
        count_max = size // _RECORD_BYTES_MIN
        if size == UDP_BYTES and total > limits.udp_answers:
            count_max, is_plain = limits.udp_answers, True
    count_max = min(total, count_max)
    # A CNAME must stay first, because many clients read the records in order.
    is_alias = bool(items) and items[0].answer.kind == CNAME
    chosen = list(items[:count_max]) if is_alias else _sample(items, count_max)
    if near and (own := [item for item in items if item.node == near]):
        first = random.choice(own)
        chosen = [first, *[item for item in chosen if item is not first]][:count_max]
    chosen = [item._replace(additional=follow(item)) if item.alias else item for item in chosen]
    offset = _HEADER_BYTES + len(question.raw)
    if len(chosen) == total and offset + _total_length(chosen, offset) <= free:
        additional = [record for item in chosen for record in item.additional]
        return DnsReply(answer=[item.answer for item in chosen], additional=additional)
    reply = _trimmed(chosen, question, free, is_plain=is_plain)
    if limits.sets_truncated_flag and len(reply.answer) < total:
        return reply._replace(is_truncated=True)
    return reply


def _sample(items: Sequence[AnswerItem], count: int) -> list[AnswerItem]:
    """Choose items with a partial Fisher-Yates shuffle. ``random.sample`` takes several times as long."""
    chosen: list[AnswerItem] = []
    moved: dict[int, int] = {}
    for at in range(count):
        pick = at + int(random.random() * (len(items) - at))
        chosen.append(items[moved.get(pick, pick)])
        moved[pick] = moved.get(at, at)
    return chosen


def _total_length(items: list[AnswerItem], begin: int) -> int:
    """Return the encoded length of all items, if the first answer starts at offset ``begin``."""
    answers = additional = 0
    for answer, added, _, _ in items:
        answers += _POINTER_BYTES + answer.length
        if added:
            owner = _owner_length(answer.target, begin + answers)
            additional += sum([owner + record.length for record in added])
    return answers + additional


def _owner_length(target: bytes, end: int) -> int:
    """Return the encoded length of a reference to the target of an answer that ends at offset ``end``."""
    return _POINTER_BYTES if end < POINTED_MAX else len(target)


def _trimmed(
    chosen: list[AnswerItem], question: Question, free: int, *, is_plain: bool
) -> DnsReply:
    """Keep the answers that fit, with one additional address record per target."""
    answer: list[ResourceRecord] = []
    additional: dict[bytes, ResourceRecord] = {}
    end = _HEADER_BYTES + len(question.raw)
    free -= end
    owner_length = len(question.name) if is_plain else _POINTER_BYTES
    # This loop runs up to 4,096 times. Most items have no additional records and skip the first branch.
    for record, more, _, _ in chosen:
        length = record.length
        end += length + _POINTER_BYTES
        free -= length + owner_length
        added = None
        if more and more[0].owner == record.target and record.target not in additional:
            added = more[0]
            free -= added.length
            free -= len(added.owner) if is_plain else _owner_length(added.owner, end)
        if free < 0 and answer:
            break
        answer.append(record)
        if added is not None:
            additional[added.owner] = added
    return DnsReply(answer=answer, additional=[*additional.values()])
