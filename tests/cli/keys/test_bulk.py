"""An import that exceeds one transaction is written in batches, with the outcome of single writes."""

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvnode.cli.keys.bulk import batches, write_all
from kvnode.client import KvnodeClient
from kvnode.client.transactions import Transaction
from kvnode.common.formats import Item
from kvnode.errors import BadRequest, Timeout, ValueTooLarge

ITEMS = [Item(f"bulk/{number:03}", b"%d" % number, number) for number in range(300)]


@pytest.fixture
async def kv(cluster_of_one: str) -> AsyncIterator[KvnodeClient]:
    async with KvnodeClient(cluster_of_one) as client:
        yield client


async def stored(kv: KvnodeClient) -> list[Item]:
    return [Item(pair.key, pair.value, pair.flags) for pair in await kv.list("bulk/")]


async def test_large_import_uses_few_transactions(kv: KvnodeClient) -> None:
    large = Item("bulk/large", b"x" * 500_000)
    await write_all(kv, [*ITEMS, large, Item("latin/caf\udce9", b"1")])
    assert await stored(kv) == [*ITEMS, large]
    assert len({pair.modify_index for pair in await kv.list("bulk/")}) == 4
    assert await kv.get("latin/caf\udce9") is not None


async def test_batches_shrink_to_the_limit_of_the_server(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Consul 1.8 accepts only 64 operations."""
    send, rejected = kv.requester.request, []

    async def limited(method: str, path: str, *query: Any, **options: Any) -> Any:
        if path == "/v1/txn" and len(json.loads(options["body"])) > 64:
            rejected.append(path)
            raise ValueTooLarge("Transaction contains too many operations")
        return await send(method, path, *query, **options)

    monkeypatch.setattr(kv.requester, "request", limited)
    await write_all(kv, ITEMS)
    assert await stored(kv) == ITEMS
    assert len(rejected) == 1


async def test_rejected_key_is_named(kv: KvnodeClient, capsys: pytest.CaptureFixture[str]) -> None:
    key = "k" * 5000
    with pytest.raises(BadRequest):
        await write_all(kv, [*ITEMS[:200], Item(key, b""), *ITEMS[200:]])
    assert f"of 301 keys were imported; {key} was not" in capsys.readouterr().err


async def test_batch_with_an_unknown_outcome_is_reported_and_not_resent(
    kv: KvnodeClient, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    sent = []

    async def lost(*_: Any, body: bytes, **__: Any) -> None:
        sent.extend(operation["KV"]["Key"] for operation in json.loads(body))
        raise Timeout("no response in time")

    monkeypatch.setattr(kv.requester, "request", lost)
    with pytest.raises(Timeout):
        await write_all(kv, ITEMS)
    assert "the batch that starts at bulk/000 may have been, too" in capsys.readouterr().err
    assert len(sent) == len(set(sent))


@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(10, 16_000), (25, 1), (4000, 1)])
async def test_retry_of_a_full_batch_returns_its_result(
    kv: KvnodeClient, key_bytes: int, value_bytes: int
) -> None:
    """The server must accept the batch and retain its result, or a leader change would end the import."""
    items = (Item(f"{n:0{key_bytes}}", b"x" * value_bytes, 2**64 - 1) for n in range(200))
    transaction = Transaction(lambda body: body)
    for item in next(batches(items)):
        transaction.put(item.key, item.value, flags=item.flags)
    pool = await kv.requester.pool()
    url, headers = kv.requester.bases[0] / "v1/txn", {"Idempotency-Key": f"batch-{key_bytes}"}
    for _ in range(2):
        async with pool.put(url, data=transaction.commit(), headers=headers) as response:
            assert response.status == 200
