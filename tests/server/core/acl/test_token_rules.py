"""The rules that a token gets from its policies, identities and templates."""

import pytest

from kvnode.errors import CorruptLog, PermissionDenied
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.lookup import find, rules_of
from kvnode.server.core.acl.models import Grants, Policy, Template, Token, put
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.store import Store
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine

POLICY = Policy("p", "p", rules='key "own" { policy = "write" }', datacenters=("east",))
TEMPLATE = Template("team", text='key_prefix "{{.Name}}" { policy = "write" }')


def authorizer_for(grants: Grants, datacenter: str = "east") -> Authorizer:
    store = Store(MemoryEngine())
    apply(store, AclWrite(0, (put(POLICY), put(TEMPLATE))))
    rules = rules_of(store.engine, Token("t", "s", grants=grants), datacenter)
    return Authorizer(rules, default_allow=False)


@pytest.mark.parametrize(
    ("grants", "resource"),
    [
        (Grants(policies=("p",)), "key"),
        (Grants(services=(("own", "east"),)), "service"),
        (Grants(nodes=(("own", "east"),)), "node"),
        (Grants(templates=(("team", "own", "east"),)), "key"),
    ],
)
def test_grant_applies_only_to_its_name_and_datacenter(grants: Grants, resource: str) -> None:
    assert authorizer_for(grants).allows(resource, Access.WRITE, b"own")
    assert not authorizer_for(grants).allows(resource, Access.WRITE, b"other")
    assert not authorizer_for(grants, "west").allows(resource, Access.READ, b"own")


@pytest.mark.parametrize("name", ["", "team/"])
def test_token_with_an_invalid_template_variable_is_rejected(name: str) -> None:
    """An archive can contain any name, and the empty one would grant every key."""
    with pytest.raises(PermissionDenied, match="invalid variable"):
        authorizer_for(Grants(templates=(("team", name),)))


def test_template_of_consul_that_kvnode_lacks_grants_nothing() -> None:
    authorizer = authorizer_for(Grants(("p",), templates=(("builtin/future", "other"),)))
    assert authorizer.allows("key", Access.WRITE, b"own")
    assert not authorizer.allows("key", Access.READ, b"other")


def test_corrupt_policy_is_not_treated_as_missing() -> None:
    """A missing policy is skipped, and its deny rules with it."""
    store = Store(MemoryEngine())
    apply(store, AclWrite(0, (put(POLICY)._replace(document=b'{"name":'),)))
    with pytest.raises(CorruptLog, match="the policy p is corrupt"):
        find(store.engine, Policy, "p")
