"""Differential tests of random registrations against Consul.

Indexes are renumbered as in ``test_against_consul``. Consul's agent synchronizes with the catalog
asynchronously, so the agent and the catalog are compared in separate sequences, and the agent's
sequence reads only from the agent.
"""

import pytest

from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.features import Feature
from tests.suites.conformance.comparison import synchronised
from tests.suites.conformance.random_catalog import (
    agent_requests,
    catalog_requests,
    compare,
    txn_requests,
)
from tests.support.http.wire import Wire
from tests.support.tiers import soak

pytestmark = pytest.mark.integration


@pytest.fixture
def consuls_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Turn off a deliberate difference: a service that loses a check to another one gets a new index."""
    monkeypatch.setattr(Feature.FORMER_OWNER_INDEX, "level", LEVEL + 1)


@pytest.mark.ci_cases(1)
@pytest.mark.usefixtures("consuls_indexes")
@pytest.mark.parametrize("seed", [0, 1, *soak(*range(2, 4))])
async def test_random_registrations_get_the_same_responses(
    consul: Wire, ours: Wire, seed: int
) -> None:
    await synchronised(consul)
    # Reads before the first registration would show only the server's own entries, whose indexes
    # differ.
    for wire in (consul, ours):
        await wire("PUT", "/v1/catalog/register", b'{"Node":"n0","Address":"a"}')
        service = b'{"Node":"n0","Address":"a","Service":{"Service":"s"},"Check":{"Name":"c"}}'
        await wire("PUT", "/v1/catalog/register", service)
        await wire("PUT", "/v1/catalog/deregister", b'{"Node":"n0"}')
        await wire.close()
    differences = await compare(consul, ours, catalog_requests(seed, 400))
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:5])


@pytest.mark.ci_cases(1)
@pytest.mark.usefixtures("consuls_indexes")
@pytest.mark.parametrize("seed", range(2))
async def test_random_transactions_get_the_same_responses(
    consul: Wire, ours: Wire, seed: int
) -> None:
    await synchronised(consul)
    for wire in (consul, ours):
        for body in (
            b'{"Node":"n0","Address":"a","Service":{"Service":"s"},"Check":{"Name":"c"}}',
            b'{"Node":"n1","Address":"a"}',
        ):
            await wire("PUT", "/v1/catalog/register", body)
        await wire("PUT", "/v1/catalog/deregister", b'{"Node":"n0"}')
        await wire.close()
    differences = await compare(consul, ours, txn_requests(seed, 300))
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:5])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", [0, 1, *soak(*range(2, 4))])
async def test_random_agent_requests_get_the_same_responses(
    consul: Wire, ours: Wire, seed: int
) -> None:
    differences = await compare(consul, ours, agent_requests(seed, 300))
    assert not differences, f"{len(differences)} differences\n" + "\n".join(differences[:10])
