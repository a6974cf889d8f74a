"""The default token and the DNS token can be replaced at run time, and persisted."""

import asyncio
import json

import pytest

from kvnode.common.net.addresses import Address
from kvnode.errors import SettingError
from kvnode.server.api.auth import revocation
from kvnode.server.api.auth.agent_tokens import FILE, AgentTokens
from kvnode.server.config import Config
from tests.support.acl.client import secret_for, start_with_acls
from tests.support.http.endpoint import MANAGEMENT

DISCOVERY = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


async def set_token(acl_client, kind, secret, sender=MANAGEMENT):
    body = json.dumps({"Token": secret}).encode()
    return (await acl_client.request("PUT", f"/v1/agent/token/{kind}", body, sender)).status


async def test_dns_token_applies_to_dns_only(start):
    acl_client = await start_with_acls(start)
    secret, server = await secret_for(acl_client, DISCOVERY), acl_client.node.server
    assert await set_token(acl_client, "dns", secret, sender=secret) == 403
    assert not server.access.dns_store().catalog().nodes()
    assert await set_token(acl_client, "dns", secret + "\n") == 200
    assert server.access.dns_store().catalog().nodes()
    assert (await acl_client.request("GET", "/v1/catalog/nodes", secret="")).json == []
    server.access.agent_tokens.configure(Config())
    assert not server.access.dns_store().catalog().nodes()


async def test_unsetting_the_default_token_ends_its_blocking_queries(start, monkeypatch):
    monkeypatch.setattr(revocation, "INTERVAL_S", 0.005)
    acl_client = await start_with_acls(start)
    await acl_client.request("PUT", "/v1/kv/a", b"1")
    secret = await secret_for(acl_client, 'key "a" { policy = "read" }')
    assert await set_token(acl_client, "default", secret) == 200
    index = (await acl_client.request("GET", "/v1/kv/a", secret="")).index
    reader, writer = await acl_client.node.connect()
    writer.write(b"GET /v1/kv/a?index=%d HTTP/1.1\r\nHost: x\r\n\r\n" % index)
    assert (await acl_client.request("GET", "/v1/kv/a", secret="")).status == 200
    assert await set_token(acl_client, "acl_token", "") == 200
    async with asyncio.timeout(10):
        assert b" 403 " in await reader.readline()


async def test_other_kinds_and_bad_requests(start):
    acl_client = await start_with_acls(start)
    assert await set_token(acl_client, "agent", "x") == 200
    assert await set_token(acl_client, "defualt", "x") == 404
    assert await set_token(acl_client, "dns", "x" * 2000) == 400
    assert (await acl_client.request("PUT", "/v1/agent/token/dns", b'{"Tokne": "x"}')).status == 400
    assert (await acl_client.request("GET", "/v1/acl/list")).status == 404, "ACLs are not disabled"


async def test_persisted_token_overrides_the_settings_until_it_is_unset(tmp_path):
    config = Config(
        data_dir=str(tmp_path),
        acl_enabled=True,
        acl_enable_token_persistence=True,
        acl_dns_token="configured",
    )
    await AgentTokens(config).override("dns", "persisted")
    assert AgentTokens(config).secrets == {"default": "", "dns": "persisted"}
    assert (tmp_path / FILE).stat().st_mode & 0o077 == 0
    await AgentTokens(config).override("dns", "")
    assert AgentTokens(config).secrets["dns"] == "configured"
    (tmp_path / FILE).write_text("[")
    with pytest.raises(SettingError, match=FILE):
        AgentTokens(config)


async def test_agent_reports_the_dns_addresses_that_nomad_reads(start):
    async def reported(*addresses):
        node = await start({"dns_addresses": lambda: addresses})
        config = (await node.request("GET", "/v1/agent/self")).json["DebugConfig"]
        return config["DNSPort"], config["DNSAddrs"]

    assert await reported() == (-1, [])
    assert await reported(Address("::1", 53)) == (53, ["tcp://[::1]:53", "udp://[::1]:53"])


async def test_only_a_change_of_its_own_rules_replaces_the_dns_store(start):
    """DNS restarts its lookups whenever it gets another store."""
    acl_client = await start_with_acls(start)
    token, access = await acl_client.token(DISCOVERY), acl_client.node.server.access
    assert await set_token(acl_client, "dns", token["SecretID"]) == 200
    store = access.dns_store()
    await acl_client.token(DISCOVERY)
    assert access.dns_store() is store
    await acl_client.request("DELETE", f"/v1/acl/policy/{token['Policies'][0]['ID']}")
    assert access.dns_store().viewer != store.viewer
    assert not access.dns_store().catalog().nodes()


async def test_queries_listed_for_the_default_token_are_hidden_once_it_is_unset(start):
    acl_client = await start_with_acls(start)
    await acl_client.request("POST", "/v1/query", b'{"Name": "q", "Service": {"Service": "s"}}')
    for secret, count in ((MANAGEMENT, 1), ("", 0)):
        assert await set_token(acl_client, "default", secret) == 200
        assert len((await acl_client.request("GET", "/v1/query", secret="")).json) == count
