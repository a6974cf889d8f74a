"""A team cannot register an ID that would replace or hide another team's service or check."""

import asyncio
from itertools import product

import pytest

from tests.support.balanced import ACLS, Balanced

pytestmark = pytest.mark.usefixtures("virtual_time")

CHECK = {"CheckID": "heartbeat", "Name": "heartbeat", "TTL": "1h", "Status": "passing"}
REGISTER = "agent/service/register"
ADDRESS = "192.0.2.1"
ADDRESS_PAIRS = list(product((ADDRESS, ""), repeat=2))


@pytest.fixture
async def servers(virtual_time):
    async with Balanced(**ACLS) as balanced:
        await balanced.handed_over()
        yield balanced


async def team(servers, name, **options):
    """Return a team's client of each server."""
    token = await servers.token(f'service "{name}" {{ policy = "write" }}')
    return [servers.client(number, token=token, **options) for number in range(3)]


def service(name, address=ADDRESS, **fields):
    return {"Name": name, "Address": address, "Check": CHECK} | fields


async def assert_in_use(client, path, body):
    response = await client.request("PUT", path, body)
    assert response.status == (409 if path == "txn" else 403)
    assert "Permission denied: " in response.text
    assert "is in use" in response.text
    assert "shop" not in f"{response.text} {response.headers}"


@pytest.mark.parametrize(("first", "second"), ADDRESS_PAIRS)
async def test_later_registration_is_rejected_through_every_server(servers, first, second):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    await shop[1].put(REGISTER, service("shop", first, ID="app"))
    for client in bank:
        await assert_in_use(client, REGISTER, service("bank", second))
        await assert_in_use(client, REGISTER, service("bank", second, ID="APP", Check=None))
    await shop[1].put("agent/check/pass/heartbeat")
    await shop[1].put("agent/service/deregister/app")
    await bank[2].put(REGISTER, service("bank", second, ID="app"))


@pytest.mark.parametrize(("first", "second"), ADDRESS_PAIRS)
@pytest.mark.parametrize("path", ["agent/check/register", "catalog/register", "txn"])
async def test_every_route_rejects_the_check_id(servers, first, second, path):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    await shop[1].put(REGISTER, service("shop", first))
    await bank[2].put(REGISTER, service("bank", second, Check=None))
    node = {"Node": "_cluster" if second else "kvnode-2"}

    def body(check_id):
        check = {"CheckID": check_id, "Name": check_id, "ServiceID": "bank"}
        return {
            "agent/check/register": {"Name": check_id, "ServiceID": "bank", "TTL": "1h"},
            "catalog/register": node | {"SkipNodeUpdate": True, "Check": check},
            "txn": [{"Check": {"Verb": "set", "Check": node | check}}],
        }[path]

    await assert_in_use(bank[2], path, body("Heartbeat"))
    await bank[2].put(path, body("heartbeat-2"))


@pytest.mark.parametrize(("first", "second"), ADDRESS_PAIRS)
async def test_one_of_two_racing_teams_gets_the_id(servers, first, second):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    for one, other in product(range(3), repeat=2):
        check_id = f"beat-{one}-{other}"
        check = CHECK | {"CheckID": check_id}
        statuses = await asyncio.gather(
            shop[one].status(REGISTER, service("shop", first, Check=check)),
            bank[other].status(REGISTER, service("bank", second, Check=check)),
        )
        assert sorted(statuses) == [200, 403]
        await (shop[one], bank[other])[statuses.index(200)].put(f"agent/check/pass/{check_id}")


async def test_racing_registrations_succeed_if_the_token_may_write_both(servers):
    await asyncio.gather(*[servers.lb(at).put(REGISTER, service(f"s{at}")) for at in range(3)])


async def test_owners_of_an_existing_conflict_can_register_again(servers):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    await shop[0].put(REGISTER, service("shop"))
    await servers.lb(1).put(REGISTER, service("bank", ""))
    for number in range(3):
        await shop[number].put(REGISTER, service("shop"))
        await bank[number].put(REGISTER, service("bank", ""))
    await assert_in_use(bank[1], REGISTER, service("bank"))


async def test_id_at_a_servers_own_address_conflicts_only_when_it_moves_to_the_clusters(servers):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    await bank[1].with_header("Host", "kvnode-1").put(REGISTER, service("bank", ""))
    await shop[1].put(REGISTER, service("shop"))
    await bank[2].with_header("Host", "kvnode-2").put(REGISTER, service("bank", ""))
    moved = service("bank", "", Check=None)
    await assert_in_use(bank[1].with_header("Host", "lb"), REGISTER, moved)
    await bank[1].put(f"{REGISTER}?replace-existing-checks", moved)
    for client in shop:
        await client.put("agent/check/pass/heartbeat")


async def test_renamed_check_keeps_its_original_id_from_other_teams(servers):
    shop, bank = await team(servers, "shop", source="127.0.0.11"), await team(servers, "bank")
    await shop[0].put(REGISTER, service("shop", "127.0.0.11"))
    await shop[0].put(REGISTER, service("shop", ID="second"))
    await shop[0].put("agent/service/deregister/second")
    for address in (ADDRESS, ""):
        await assert_in_use(bank[0], REGISTER, service("bank", address))
    await shop[0].put("agent/check/pass/heartbeat")
    await shop[0].put(REGISTER, service("shop", "127.0.0.11"))


async def test_id_that_only_looks_renamed_reserves_nothing(servers):
    shop, bank = await team(servers, "shop"), await team(servers, "bank")
    await shop[0].put(REGISTER, service("shop", Check=CHECK | {"CheckID": "heartbeat (of shop)"}))
    await bank[0].put(REGISTER, service("bank"))


async def test_token_that_may_not_register_learns_nothing_about_the_id(servers):
    await servers.lb(0).put(REGISTER, service("shop"))
    anonymous = servers.lb(0, token="")
    assert (await anonymous.request("PUT", REGISTER, service("bank"))).text == "Permission denied"
    operation = {"Check": {"Verb": "set", "Check": {"Node": "_cluster", "CheckID": "heartbeat"}}}
    [error] = (await anonymous.request("PUT", "txn", [operation])).json["Errors"]
    assert error["What"] == "Permission denied"
