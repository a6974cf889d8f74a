"""Parses DNS queries and serializes responses (RFC 1035, RFC 6891).

This does not use a library, because it runs on the event loop that serves all other requests. A
response takes 280 µs of CPU time with dnslib and 790 µs with dnspython. Each record type needs only a
line or two in ``zone``, so a library would not shorten the code either. The tests parse the messages
with both.

Names are held in wire format, without compression pointers.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

A, NS, CNAME, SOA, PTR, TXT, AAAA, SRV, OPT = 1, 2, 5, 6, 12, 16, 28, 33, 41
IXFR, AXFR, ANY = 251, 252, 255
IN: Final = 1
NO_ERROR, FORMAT_ERROR, SERVER_FAILURE, NO_SUCH_NAME, NOT_IMPLEMENTED, REFUSED = range(6)
BAD_VERSION: Final = 16
"""The response code for an unsupported EDNS version. Its upper bits are in the OPT record."""

RESPONSE, AUTHORITATIVE, TRUNCATED, RECURSION_DESIRED, RECURSION_AVAILABLE, CHECKING_DISABLED = (
    0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x0010,
)  # fmt: skip
OPCODE: Final = 0x7800

UDP_BYTES: Final = 512
"""The response size that every client accepts."""
TCP_BYTES_MAX: Final = 65_535
_NAME_BYTES_MAX: Final = 255
_LABEL_BYTES_MAX: Final = 63
_POINTER: Final = 0xC000
POINTED_MAX: Final = 0x4000
"""Compression pointers can only refer to offsets below this."""
_QUESTION_AT: Final = 12
"""The offset of the question's name, directly after the header."""
_SUBNET: Final = 8
"""The code of the EDNS Client Subnet option (RFC 7871)."""
_SUBNET_BYTES: Final = range(4, 21)
"""The valid lengths of that option: four bytes, and at most an IPv6 address."""
_DNSSEC_OK: Final = 0x8000
_HEADER = struct.Struct("!6H")
_RECORD_HEADER = struct.Struct("!HHIH")
_ESCAPED: Final = frozenset(b".\\\"'@;() ")
"""The printable characters that are escaped with a backslash in the text form of a name."""


class Malformed(Exception):
    """The data is not a valid DNS query."""


class Question(NamedTuple):
    """A parsed query with one question."""

    flags: int
    name: bytes
    """The name in wire format, in its original case."""
    text: str
    """The name as lower-case text with a trailing dot, for lookups and logs."""
    kind: int
    raw: bytes
    """The question section, which the response repeats."""
    udp_bytes: int | None
    """The UDP response size that the client advertises with EDNS, or None without EDNS."""
    subnet: bytes
    """The data of the Client Subnet option, or empty."""
    edns_flags: int
    """The TTL field of the OPT record, which holds the EDNS version and flags."""
    record_class: int

    @property
    def edns_version(self) -> int:
        """The EDNS version, which is 0 without EDNS."""
        return self.edns_flags >> 16 & 0xFF

    @property
    def opt_bytes(self) -> int:
        """The length of the OPT record in the response."""
        if self.udp_bytes is None:
            return 0
        return 1 + _RECORD_HEADER.size + (4 + len(self.subnet) if self.subnet else 0)

    def udp_limit(self, server_limit: int) -> int:
        """Return the maximum size of a UDP response, including its OPT record."""
        return max(UDP_BYTES, min(self.udp_bytes or 0, server_limit))


class ResourceRecord(NamedTuple):
    """A resource record."""

    owner: bytes
    """The record's name in wire format. Empty means the name in the question."""
    kind: int
    ttl: int
    data: bytes
    target: bytes = b""
    """The name at the end of ``data``, if any. Later records refer to it with a compression pointer."""

    @property
    def length(self) -> int:
        """The encoded length without the owner name."""
        return _RECORD_HEADER.size + len(self.data)


# -- names ----------------------------------------------------------------------------------------


def split_name(text: str) -> list[str]:
    """Split a name into labels. A dot that is escaped with a backslash is not a separator."""
    if "\\" not in text:
        return text.removesuffix(".").split(".") if text else []
    labels, start, at = [], 0, 0
    while at < len(text):
        if text[at] == "\\":
            at += 1
        elif text[at] == ".":
            labels.append(text[start:at])
            start = at + 1
        at += 1
    return [*labels, text[start:]] if start < len(text) else labels


def encode_name(text: str) -> bytes:
    """Encode a name in wire format.

    Raises:
        ValueError: A label is empty or too long, or the whole name is too long.
    """
    parts = []
    for label in text.removesuffix(".").split(".") if text.strip(".") else ():
        raw = label.encode()
        if not 0 < len(raw) <= _LABEL_BYTES_MAX:
            raise ValueError(f"not a valid DNS name: {text[:80]!r}")
        parts.append(bytes([len(raw)]) + raw)
    name = b"".join(parts) + b"\0"
    if len(name) > _NAME_BYTES_MAX:
        raise ValueError(f"not a valid DNS name: {text[:80]!r}")
    return name


def _text_of(labels: Iterable[bytes]) -> str:
    return ".".join([*["".join(map(_escape, label.lower())) for label in labels], ""]) or "."


def _escape(byte: int) -> str:
    if byte in _ESCAPED:
        return f"\\{chr(byte)}"
    return chr(byte) if 0x20 < byte < 0x7F else f"\\{byte:03}"


# -- reading --------------------------------------------------------------------------------------


def read_question(message: bytes) -> Question:
    """Parse a query with exactly one question.

    Raises:
        Malformed: The message is not such a query.
    """
    if len(message) < _HEADER.size:
        raise Malformed("the header is incomplete")
    _, flags, questions, answers, authorities, additional = _HEADER.unpack_from(message)
    if questions != 1 or answers > 1 or authorities > 1 or additional > 2:
        raise Malformed("expected exactly one question")
    labels, at = _read_labels(message, _QUESTION_AT)
    kind, record_class = _unpack("!HH", message, at)
    raw = message[_QUESTION_AT : at + 4]
    at += 4
    udp_bytes, subnet, edns_flags = None, b"", 0
    for _ in range(answers + authorities + additional):
        _, at = _read_labels(message, at)
        record_kind, size, ttl, length = _unpack(_RECORD_HEADER.format, message, at)
        at += _RECORD_HEADER.size
        data = message[at : at + length]
        if len(data) != length:
            raise Malformed("a record is truncated")
        at += length
        if record_kind == OPT:
            if udp_bytes is not None:
                raise Malformed("more than one OPT record")
            udp_bytes, subnet, edns_flags = size, _read_subnet(data), ttl
    name = raw[:-4]
    return Question(
        flags, name, _text_of(labels), kind, raw, udp_bytes, subnet, edns_flags, record_class
    )


def is_response_to(response: bytes, message_id: bytes, question: Question) -> bool:
    """Whether a message has the ID, opcode and question of a query (RFC 5452 §9.1).

    A server may omit the question when it rejects a query.
    """
    if len(response) < _HEADER.size or response[:2] != message_id:
        return False
    _, flags, questions, *_ = _HEADER.unpack_from(response)
    if flags & (RESPONSE | OPCODE) != RESPONSE | question.flags & OPCODE:
        return False
    if not questions:
        return flags & 0xF not in (NO_ERROR, NO_SUCH_NAME)
    raw = response[_QUESTION_AT : _QUESTION_AT + len(question.raw)]
    return (
        questions == 1
        and raw[:-4].lower() == question.name.lower()
        and raw[-4:] == question.raw[-4:]
    )


def _unpack(form: str, message: bytes, at: int) -> tuple[int, ...]:
    if at + struct.calcsize(form) > len(message):
        raise Malformed("the message is truncated")
    return struct.unpack_from(form, message, at)


def _read_labels(message: bytes, at: int) -> tuple[list[bytes], int]:
    """Return a name's labels and its end offset. Compression pointers are rejected; queries need none."""
    labels: list[bytes] = []
    start = at
    while at < len(message):
        length = message[at]
        at += 1
        if not length:
            return labels, at
        if length > _LABEL_BYTES_MAX or at + length - start >= _NAME_BYTES_MAX:
            break
        labels.append(message[at : at + length])
        at += length
    raise Malformed("invalid name")


def _read_subnet(options: bytes) -> bytes:
    """Return the data of the Client Subnet option, or empty bytes."""
    at = 0
    while at < len(options):
        code, length = _unpack("!HH", options, at)
        at += 4
        if at + length > len(options):
            raise Malformed("an option is truncated")
        if code == _SUBNET:
            if length not in _SUBNET_BYTES:
                raise Malformed("the Client Subnet option has an invalid length")
            return options[at : at + length]
        at += length
    return b""


# -- writing --------------------------------------------------------------------------------------


class DnsReply(NamedTuple):
    """The content of a response, apart from the question that it repeats."""

    code: int = NO_ERROR
    answer: Sequence[ResourceRecord] = ()
    authority: Sequence[ResourceRecord] = ()
    additional: Sequence[ResourceRecord] = ()
    is_truncated: bool = False


def write_reply(message_id: bytes, question: Question, reply: DnsReply, flags: int) -> bytes:
    """Serialize a response, with name compression."""
    out = bytearray(_QUESTION_AT)
    out += question.raw
    offsets = {question.name: _QUESTION_AT, b"": _QUESTION_AT}
    for records in (reply.answer, reply.authority, reply.additional):
        for owner, kind, ttl, data, target in records:
            offset = offsets.get(owner)
            if offset is None:
                if len(out) < POINTED_MAX:
                    offsets[owner] = len(out)
                out += owner
            else:
                out += (_POINTER | offset).to_bytes(2, "big")
            out += _RECORD_HEADER.pack(kind, IN, ttl, len(data))
            out += data
            if target and len(out) - len(target) < POINTED_MAX:
                offsets.setdefault(target, len(out) - len(target))
    extra = len(reply.additional)
    if question.udp_bytes is not None:
        extra += 1
        out += _opt(question, reply.code)
    flags |= RESPONSE | (reply.code & 0xF) | (question.flags & OPCODE)
    if not question.flags & OPCODE:
        flags |= question.flags & (RECURSION_DESIRED | CHECKING_DISABLED)
    if reply.is_truncated:
        flags |= TRUNCATED
    counts = (len(reply.answer), len(reply.authority), extra)
    out[: _HEADER.size] = message_id + struct.pack("!5H", flags, 1, *counts)
    return bytes(out)


def _opt(question: Question, code: int) -> bytes:
    option = b""
    if subnet := question.subnet:
        # Set the scope prefix length to 0: the response is valid for all networks.
        subnet = subnet[:3] + b"\0" + subnet[4:]
        option = struct.pack("!HH", _SUBNET, len(subnet)) + subnet
    flags = (code >> 4 << 24) | (question.edns_flags & _DNSSEC_OK)  # RFC 6891 §6.1.3, RFC 3225 §3
    return b"\0" + _RECORD_HEADER.pack(OPT, question.udp_bytes or 0, flags, len(option)) + option


def write_error(message: bytes, code: int) -> bytes:
    """Build a header-only error response to a malformed or rejected query."""
    flags = int.from_bytes(message[2:4], "big")
    copied_flags = flags & (OPCODE | RECURSION_DESIRED | CHECKING_DISABLED)
    return message[:2] + struct.pack("!5H", RESPONSE | copied_flags | code, 0, 0, 0, 0)
