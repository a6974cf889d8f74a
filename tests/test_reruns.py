"""A test is rerun after a timeout or an election, but never after a wrong result."""

from __future__ import annotations

import re
from unittest.mock import AsyncMock, MagicMock

import pytest

from kvnode import errors
from kvnode.http.errors import error_response
from tests.chaos.processes import Cluster
from tests.reruns import TRANSIENT_FAILURES


def is_rerun(failure: pytest.ExceptionInfo[AssertionError]) -> bool:
    message = f"{failure.typename}: {failure.value}"
    return any(re.search(pattern, message) for pattern in TRANSIENT_FAILURES)


@pytest.mark.parametrize("write", [True, False])
@pytest.mark.parametrize("v1", [True, False])
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (errors.Timeout("late", took_effect="no"), True),
        (errors.Timeout("late", took_effect="unknown"), True),
        (errors.NoLeader("none"), True),
        (errors.LeadershipLost("deposed"), True),
        (errors.PeerUnreachable("gone"), True),
        (errors.DiskNearlyFull("full"), False),
        (errors.BadRequest("timed out, try again"), False),
        (ValueError("a bug"), False),
    ],
)
def test_failed_request_is_rerun_only_after_a_timeout_or_an_election(
    error: Exception, expected: bool, v1: bool, write: bool
) -> None:
    response = error_response(error, v1=v1, write=write)
    with pytest.raises(AssertionError) as failure:
        assert response.status == 200, response.body.decode()
    assert is_rerun(failure) == expected


async def test_unavailable_node_in_a_helper_is_rerun() -> None:
    session = MagicMock()
    response = session.get.return_value.__aenter__.return_value
    response.status, response.text = 500, AsyncMock(return_value="No cluster leader")
    with pytest.raises(AssertionError) as failure:
        await Cluster([], session).dump(MagicMock())
    assert is_rerun(failure)


def test_lost_write_is_not_rerun_even_if_the_log_mentions_a_timeout() -> None:
    lost = ["w/1"]
    with pytest.raises(AssertionError) as failure:
        assert len(lost) == 0, "1 write is lost\ntimed out, try again\nNo cluster leader"
    assert not is_rerun(failure)
