"""``kvnode limit``, and the limits in ``kvnode status``."""

import json
import uuid
from collections.abc import Iterator

import pytest

from tests.cli.shared_nodes import Run

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _lift_all(admin: Run) -> Iterator[None]:
    yield
    for limit in json.loads(admin("limit list -o json").stdout):
        admin(f"limit delete {limit['Client']}")


def create_token(admin: Run) -> dict[str, str]:
    return json.loads(
        admin("acl token create --service-identity limited --description shop -o json").stdout
    )


def test_limit_is_shown_until_it_is_lifted(admin: Run) -> None:
    accessor = create_token(admin)["AccessorID"]
    name = f"{accessor} ('shop')"
    assert f"limited {name} to" in admin(f"limit set {accessor.upper()} --rate 0.5/s").stderr
    assert admin("limit list").stdout.splitlines()[1].split() == [accessor, "token", "0.5", "shop"]
    assert f"token {name} is limited to 0.5 requests/s per node" in admin("status").stdout
    assert "lifted" in admin(f"limit delete {accessor.upper()}").stderr
    assert "has no limit" in admin(f"limit delete {accessor}").stderr
    assert json.loads(admin("status -o json").stdout)["limits"] == []
    admin(f"acl token delete --accessor-id {accessor}")


def test_address_is_limited_only_after_confirmation(admin: Run) -> None:
    assert "Tokens seen at 127.0.0.1" in admin("limit set 127.0.0.1 --rate 0.001", 1).stderr
    assert json.loads(admin("limit list -o json").stdout) == []
    admin("limit set 127.0.0.1 --rate 0.001 --yes")
    for _ in range(2):
        assert "address 127.0.0.1 is limited" in admin("status").stdout
    assert "0.001" in admin("usage --clients").stdout.splitlines()[-1].split()


def test_deleted_token_is_accepted_but_a_mistyped_one_is_not(admin: Run) -> None:
    token = create_token(admin)
    admin(f"catalog services --token {token['SecretID']}")
    admin(f"acl token delete --accessor-id {token['AccessorID']}")
    assert "is deleted" in admin(f"limit set {token['AccessorID'].upper()} --rate 1").stderr
    assert token["AccessorID"] in admin("limit list").stdout
    assert "kvnode usage" in admin(f"limit set {uuid.uuid4()} --rate 1", 1).stderr


def test_mistakes_fail_with_their_remedy(admin: Run) -> None:
    token = create_token(admin)
    accessor, secret = token["AccessorID"], token["SecretID"]
    message = admin(f"limit delete {secret}", 1).stderr
    assert "kvnode limit list" in message
    assert secret not in message
    for rate in ("10/m", "0", "nan"):
        assert "positive" in admin(f"limit set {accessor} --rate {rate}", 2).stderr
    for line in (f"limit delete {accessor}", f"limit set {accessor} --rate 1"):
        assert "lacks operator:write" in admin(line, 2, token=secret).stderr
    admin(f"acl token delete --accessor-id {accessor}")
