"""Reasons are derived from the messages of Consul and of kvnode, but not from their quotations."""

import pytest

from kvnode import errors
from kvnode.common.net.error_codes import ERROR_HEADER, REASON_HEADER
from kvnode.common.net.error_texts import (
    code_of_message,
    contact_failure,
    is_definite_rejection,
    reason_of_message,
    reason_of_operations,
    reason_of_response,
)
from kvnode.errors import Reason
from kvnode.server.api.auth.freshness import StaleAcls
from kvnode.server.api.http.errors import error_response
from kvnode.server.api.http.messages import header_pairs
from kvnode.server.replication.replica.unavailable import no_leader_error, stopping_error
from kvnode.server.replication.transport.codec import decode_error, encode_error

MESSAGES = [
    # Consul
    ("No cluster leader", Reason.NO_LEADER),
    ("rpc error making call: No cluster leader", Reason.NO_LEADER),
    ("raft apply failed: leadership lost while committing log", Reason.LEADERSHIP_LOST),
    ("ACL not found", Reason.ACL_NOT_FOUND),
    ("rpc error making call: token does not exist: ACL not found", Reason.ACL_NOT_FOUND),
    ("ACL support disabled", Reason.ACLS_DISABLED),
    ("Permission denied: rpc error making call: ACL bootstrap no longer allowed (reset index: 7)",
     Reason.ALREADY_BOOTSTRAPPED),
    ("rpc error making call: Invalid Session TTL '1', must be between [10s=24h0m0s]",
     Reason.INVALID_SESSION_TTL),
    ("Client sent an HTTP request to an HTTPS server.\n", Reason.HTTPS_REQUIRED),
    ('Value for key "a" is too large (9 > 8 bytes)', Reason.VALUE_TOO_LARGE),
    # kvnode
    ("there is no other voter to hand leadership to", Reason.NO_OTHER_VOTER),
    ('nothing was changed: a session holds the key "a", so it is not moved', Reason.SOURCE_LOCKED),
    ("a client certificate is required, of the CA in this node's --tls-ca-file; nothing was stored\n",
     Reason.CLIENT_CERTIFICATE_REQUIRED),
    ('nothing was changed: the write would exceed the quota of 9 keys on the prefix "a/"; delete keys',
     Reason.QUOTA_EXCEEDED),
    ('this node is shutting down; retry on another node, as after "No cluster leader"',
     Reason.SHUTTING_DOWN),
    ("not ready: leader\nFAIL leader: No cluster leader\n", Reason.PROBE_FAILED),
]  # fmt: skip


@pytest.mark.parametrize(("message", "reason"), MESSAGES)
def test_message_has_its_reason(message: str, reason: Reason) -> None:
    assert reason_of_response({}, message.encode()) == reason


@pytest.mark.parametrize(
    "name",
    [
        *(message.partition('"')[0].strip() for message, _ in MESSAGES),
        "quota",
        "overloaded",
        "nothing was stored",
        "invalid session",
        r"a\" No cluster leader \"",
    ],
)
@pytest.mark.parametrize(
    "form", ['bad key "{}"', 'bad key "{}', 'bad key "a\\\\", "{}": try another']
)
def test_quotation_decides_nothing(form: str, name: str) -> None:
    message = form.format(name)
    assert reason_of_message(message) is None
    assert code_of_message(message) is None
    assert not is_definite_rejection(message)


def test_invalid_input_without_quotes_is_not_a_missing_leader() -> None:
    headers = {ERROR_HEADER: "invalid_request"}
    assert reason_of_response(headers, b"unknown verb No cluster leader") is None


def test_header_takes_precedence_over_the_message() -> None:
    assert reason_of_response({REASON_HEADER: "no_leader"}, b"ACL not found") == Reason.NO_LEADER
    assert reason_of_response({REASON_HEADER: "added_later"}, b"ACL not found") is None


def test_plain_denial_has_a_reason_only_for_a_logout() -> None:
    denial = b"Permission denied"
    assert reason_of_response({}, denial, "/v1/acl/logout") == Reason.NOT_FROM_LOGIN
    assert reason_of_response({}, denial, "/v1/kv/a") is None


def test_transaction_is_a_failed_cas_only_if_every_operation_is() -> None:
    stale = 'failed to set key "a", index is stale'
    assert reason_of_operations([stale, "a session holds the key"]) == Reason.CAS_FAILED
    assert reason_of_operations([stale, "Permission denied"]) is None
    assert reason_of_operations(['key "index is stale" doesn\'t exist']) is None


def test_host_name_does_not_classify_a_failed_contact() -> None:
    address = "expired-1:8300"
    assert contact_failure(f"{address}: [Errno 111] Connect call failed", address) == "other"
    assert contact_failure(f"{address}: certificate has expired", address) == "expired"


FORWARDED = [
    stopping_error(),
    no_leader_error("suspended", 'a "reason'),
    no_leader_error("joining", ""),
    errors.NoLeader(errors.AWAITING_DATA, reason=Reason.AWAITING_DATA),
    errors.NoLeader(),
    errors.NotLeader("n1"),
    errors.LeadershipLost(),
]


@pytest.mark.parametrize("error", FORWARDED, ids=repr)
def test_follower_responds_to_a_forwarded_error_as_the_leader_would(
    error: errors.KvnodeError,
) -> None:
    own = error_response(error, v1=True, write=True)
    forwarded = error_response(decode_error(encode_error(error)), v1=True, write=True)
    assert (forwarded.head, forwarded.body) == (own.head, own.body)


@pytest.mark.parametrize("error", [*FORWARDED, StaleAcls(), errors.TimeUnknown(1, 2)], ids=repr)
def test_header_and_message_of_a_response_agree(error: errors.KvnodeError) -> None:
    response = error_response(error, v1=True, write=True)
    assert dict(header_pairs(response.head))[REASON_HEADER] == error.reason
    assert reason_of_response({}, response.body) == error.reason
