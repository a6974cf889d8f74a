"""The client's errors have a reason, whether or not the server sends one."""

import json
import pickle
from base64 import b64encode
from typing import Any

import pytest

from kvnode.client import KvnodeClient
from kvnode.client.routes import Reply
from kvnode.common.net.error_codes import REASON_HEADER
from kvnode.errors import KvnodeError, NoLeader, Reason, Timeout, TransactionFailed

LONG_BATCH = b'[{"Key": "a", "Index": 0, "Value": "%b"}]' % b64encode(bytes(600_000))


def operation(verb: str, key: str, **fields: Any) -> bytes:
    return json.dumps([{"KV": {"Verb": verb, "Key": key, **fields}}]).encode()


@pytest.mark.parametrize("has_header", [True, False], ids=["header", "message"])
@pytest.mark.parametrize(
    ("request_line", "body", "reason"),
    [
        ("PUT /v1/kv/full/b", b"", Reason.QUOTA_EXCEEDED),
        ("PUT /v1/kv/quota?copy=held", b"", Reason.TARGET_EXISTS),
        ("PUT /v1/kv/b?move=held", b"", Reason.SOURCE_LOCKED),
        ("PUT /v1/kv/b?move=", b"", Reason.SOURCE_EMPTY),
        ("PUT /v1/kv/b?copy=b", b"", Reason.SOURCE_IS_TARGET),
        ("PUT /v1/txn", operation("cas", "quota", Index=1), Reason.CAS_FAILED),
        ("PUT /batch", b'[{"Key": "held", "Value": "", "Index": 1}]', Reason.CAS_FAILED),
        ("PUT /batch", LONG_BATCH, Reason.VALUE_TOO_LARGE),
        ("PUT /v1/session/create", b'{"TTL": "1ms"}', Reason.INVALID_SESSION_TTL),
        ("GET /v1/acl/token/self", None, Reason.ACLS_DISABLED),
        ("GET /no/route", None, Reason.UNKNOWN_ROUTE),
        ("DELETE /v1/status/leader", None, Reason.METHOD_NOT_ALLOWED),
        ("POST /v1/operator/raft/transfer-leader", None, Reason.NO_OTHER_VOTER),
        ("DELETE /v1/operator/raft/peer", None, Reason.MEMBER_NOT_SPECIFIED),
        ("DELETE /v1/operator/raft/peer?id=a&address=b", None, Reason.MEMBER_SPECIFIED_TWICE),
        # Names that contain the words of another error.
        ("PUT /v1/kv/a session holds the key?copy=held", b"", Reason.TARGET_EXISTS),
        ("PUT /v1/txn", operation("get", "index is stale"), None),
        ("PUT /v1/txn", operation("No cluster leader", "a"), None),
        ("PUT /v1/session/create", b'{"Behavior": "ACL support disabled"}', None),
        ("DELETE /v1/operator/raft/peer?id=No cluster leader", None, None),
    ],
    ids=lambda value: str(value)[:45],
)  # fmt: skip
async def test_rejection_has_its_reason(
    kv: KvnodeClient,
    monkeypatch: pytest.MonkeyPatch,
    request_line: str,
    body: bytes | None,
    reason: Reason | None,
    has_header: bool,
) -> None:
    for key in ("quota", "a session holds the key", "full/a"):
        await kv.put(key, "1")
    await kv.request("PUT", "/quotas/full/?keys=1")
    session = (await kv.request("PUT", "/v1/session/create")).json()["ID"]
    await kv.request("PUT", f"/v1/kv/held?acquire={session}")
    send = kv.requester._once
    sent_reasons = []

    async def once(request: Any, timeout_s: float) -> Reply:
        reply = await send(request, timeout_s)
        sent_reasons.append(reply.headers.get(REASON_HEADER))
        headers = {k: v for k, v in reply.headers.items() if has_header or k != REASON_HEADER}
        return reply._replace(headers=headers)

    monkeypatch.setattr(kv.requester, "_once", once)
    method, _, target = request_line.partition(" ")
    path, _, query = target.partition("?")
    parameters = [tuple(each.split("=")) for each in query.split("&") if each]
    with pytest.raises(KvnodeError) as caught:
        await kv.requester.request(
            method, path.replace(" ", "%20"), parameters, body=body, retry=False
        )
    assert sent_reasons == [reason], caught.value
    assert caught.value.reason == reason


async def test_timeout_keeps_the_reason_of_an_earlier_attempt(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures: list[KvnodeError] = [NoLeader("reworded")]

    async def once(_request: Any, _timeout_s: float) -> Reply:
        raise failures.pop() if failures else Timeout("no response")

    monkeypatch.setattr(kv.requester, "_once", once)
    with pytest.raises(Timeout, match="before that, reworded") as caught:
        await kv.get("a")
    assert caught.value.reason == Reason.NO_LEADER


def test_reason_survives_pickling() -> None:
    error = TransactionFailed(((0, "why"),), reason=Reason.CAS_FAILED)
    assert pickle.loads(pickle.dumps(error)).reason is Reason.CAS_FAILED
