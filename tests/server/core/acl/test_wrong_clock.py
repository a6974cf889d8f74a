"""Tokens outlive a node whose clock is wrong (RC-83)."""

import pytest

from tests.support.acl.client import start_with_acls
from tests.support.replicas import ObservedReplica


@pytest.mark.parametrize("error_s", [-7200, 7200])
async def test_wrong_clock_neither_deletes_nor_shortens_tokens(start, error_s):
    replica = ObservedReplica(3)
    replica.cluster.run(1.5)
    client = await start_with_acls(start, replica=replica)
    tokens = [await client.make("token", ExpirationTTL="1h")]
    replica.cluster.machines[0].clock_error_s = error_s
    tokens.append(await client.make("token", ExpirationTTL="1h"))
    for current_error_s in (error_s, 0):
        replica.cluster.machines[0].clock_error_s = current_error_s
        replica.cluster.run(1.5)  # until it has asked its peers, it may as well have been suspended
        for token in tokens:
            response = await client.request("GET", "/v1/acl/token/self", secret=token["SecretID"])
            assert response.status == 200
