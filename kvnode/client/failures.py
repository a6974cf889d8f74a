"""Translates connection failures and HTTP error responses to ``kvnode.errors``.

Every error must state whether the request may have taken effect (RC-58). The result is a certain "no"
only if the connection was never established, or if the server reports it.
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from yarl import URL

from kvnode.client.origin import explain, is_foreign_error, is_foreign_success, text_of
from kvnode.client.results import parse_failures
from kvnode.client.routes import Reply, display_url
from kvnode.client.wording import for_python
from kvnode.errors import (
    BadRequest,
    Compacted,
    ConnectionRefused,
    ForeignResponse,
    KvnodeError,
    LeadershipLost,
    NoLeader,
    NotNow,
    Overloaded,
    PeerUnreachable,
    PermissionDenied,
    RemoteProtocolError,
    TookEffect,
    ValueTooLarge,
)
from kvnode.net.error_codes import ERROR_HEADER, ErrorCode

_NOT_APPLIED_MESSAGES = ("No cluster leader", "nothing was stored")
"""Messages that guarantee that a request was not applied. Consul and kvnode return the first when there
is no leader, and kvnode appends the second to every other definite rejection.
"""
_NOT_FORWARDED_STATUSES = (400, 404, 405, 421)
_UNKNOWN_CHECK = re.compile("Unknown (check|service)|does not have associated TTL")
_BY_CODE: dict[str, Callable[[str], KvnodeError]] = {
    ErrorCode.NO_LEADER: NoLeader,
    ErrorCode.OVERLOADED: Overloaded,
    ErrorCode.UNAVAILABLE: NotNow,
    ErrorCode.INVALID_REQUEST: BadRequest,
    ErrorCode.OUTCOME_UNKNOWN: partial(NotNow, took_effect="unknown"),
    ErrorCode.INTERNAL: partial(NotNow, took_effect="unknown"),
}
"""The error for each code of a 5xx response. ``conflict`` does not decide: the state may change, so it is
neither a ``BadRequest`` nor a reason to retry immediately.
"""


class OutcomeUnknown(NotNow):
    """An earlier attempt may have been applied, and a retry cannot reveal its result."""

    took_effect: TookEffect = "unknown"


class Rejected(NotNow):
    """The cluster's present state does not allow the request. It had no effect, and is not worth a retry."""


class ForeignRejection(ForeignResponse, BadRequest):
    """Another server sent an error, a redirect or a web page."""


class ForeignContent(ForeignResponse, RemoteProtocolError):
    """Another server sent something that the route never returns."""

    took_effect: TookEffect = "unknown"


class InvalidHttp(ForeignContent):
    """The HTTP framing of a response is malformed, as opposed to its content."""


def reject_foreign_success(url: URL, reply: Reply) -> None:
    """Raise ``ForeignContent`` for a success that the cluster did not send. The body may be secret."""
    if is_foreign_success(url, reply):
        raise ForeignContent(
            f"{display_url(url)}: expected a response from kvnode or Consul, got HTTP {reply.status} with "
            f"{len(reply.body)} bytes of other data; check the address and its path"
        )


@contextmanager
def ignoring_rejection(*kinds: type[KvnodeError]) -> Iterator[None]:
    """Like ``suppress``, but let a ``ForeignResponse`` pass, because the cluster has not decided anything."""
    try:
        yield
    except ForeignResponse:
        raise
    except kinds:
        pass


def not_connected(error: Exception, url: str) -> PeerUnreachable:
    """Return the error for a connection that could not be established."""
    if isinstance(error, ssl.CertificateError):
        why = _describe_certificate_error(error)
    elif isinstance(error, ssl.SSLError):
        why = _describe_tls_error(error)
    else:
        # A negative number is a resolver error, which has its own message.
        number = getattr(error, "errno", None) or 0
        reason = os.strerror(number) if number > 0 else getattr(error, "strerror", None) or error
        why = f"cannot connect: {reason}"
        if isinstance(error, ConnectionRefusedError):
            # Show the port even if it was implied, because it may be the mistake.
            target = URL(url)
            address = f"{target.scheme}://{target.host_subcomponent}:{target.port}"
            return ConnectionRefused(f"{address}: {why}", address=address)
    return PeerUnreachable(f"{url}: {why}", took_effect="no")


def error_from_response(
    url: URL, status: int, headers: Mapping[str, str], body: bytes
) -> KvnodeError:
    """Translate an error response, other than the 404 of a missing key."""
    if is_foreign_error(url, Reply(status, headers, body)):
        # A proxy may replace a backend's failure with a redirect or a page, after it forwarded the request.
        outcome: TookEffect = "no" if status in _NOT_FORWARDED_STATUSES else "unknown"
        return ForeignRejection(explain(url, status, headers, body), took_effect=outcome)
    lacks = headers.get("X-Kvnode-Lacks", "")
    if status == 409 and url.path.endswith("/batch") and body.startswith(b"{"):
        return parse_failures(body)
    if status == 409 and url.path.endswith("/v1/txn"):
        if body.startswith(b"{"):
            failed = parse_failures(body)
            failed.permission = lacks
            return failed
        return OutcomeUnknown(text_of(body))
    text = for_python(explain(url, status, headers, body))
    took_effect: TookEffect = "no" if is_definite_rejection(text_of(body)) else "unknown"
    if status == 403:
        return PermissionDenied(text, permission=lacks)
    if status == 413:
        return ValueTooLarge(text)
    if status == 429:
        return Overloaded(text, took_effect="no")
    if status == 410:
        return _compacted(text)
    if status < 500:
        return BadRequest(text)
    code = headers.get(ERROR_HEADER, "")
    if code == ErrorCode.OUTCOME_UNKNOWN and "leadership lost" in text:
        return LeadershipLost(text)
    if code in _BY_CODE:
        return _BY_CODE[code](text)
    # Consul and older versions of kvnode send no error code.
    if "No cluster leader" in text:
        return NoLeader(text)
    if "overloaded" in text:
        return Overloaded(text, took_effect=took_effect)
    if "leadership lost" in text:
        return LeadershipLost(text)
    if (
        "invalid session" in text.lower()
        or "missing session" in text
        or _UNKNOWN_CHECK.search(text)
    ):
        return BadRequest(text)
    if took_effect == "unknown" and code == ErrorCode.CONFLICT:
        return Rejected(text)
    return NotNow(text, took_effect=took_effect)


def _compacted(text: str) -> BadRequest:
    """Parse the indexes from the error for an index outside the retained history."""
    old = re.match(r"index (\d+) is compacted: the history begins at (\d+)", text)
    if old is not None:
        index, oldest = int(old[1]), int(old[2])
        error = Compacted(index, oldest, max(index, oldest))
        error.args = (text,)  # it may name what is missing
        return error
    if text.startswith("the history begins after that time"):
        error = Compacted(0, 0, 0)
        error.args = (text,)
        return error
    ahead = re.match(r"index (\d+) lies in the future: this cluster is at (\d+)", text)
    if ahead is not None:
        return Compacted(int(ahead[1]), 0, int(ahead[2]))
    return BadRequest(text)


def is_definite_rejection(text: str) -> bool:
    """Whether an error message guarantees that the request had no effect."""
    return any(phrase in text for phrase in _NOT_APPLIED_MESSAGES)


def _describe_certificate_error(error: Exception) -> str:
    """Describe a certificate verification failure and its remedy."""
    message = getattr(error, "verify_message", "") or str(error)
    problem, remedy = "is not trusted", "pass its CA with tls=ClientTls(ca_file=...)"
    if "mismatch" in message or "not valid for" in message:
        problem, remedy = "is for another name", "see tls=ClientTls(server_name=...)"
    elif "has expired" in message or "not yet valid" in message:
        remedy = "renew it or its CA, or correct the clock"
    return f"its certificate {problem} ({message}); {remedy}"


def _describe_tls_error(error: OSError) -> str:
    reason = getattr(error, "reason", None) or str(error)
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "it does not speak TLS; try http://"
    return f"no TLS connection: {reason.replace('_', ' ').lower()}"
