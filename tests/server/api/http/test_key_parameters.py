"""Every KV parameter declares whether it selects keys, and a recursive delete follows that."""

import pytest

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.key_parameters import KEY_SELECTORS
from kvnode.server.api.http.operations import Write
from kvnode.server.api.http.parameters import BLOCKING, Parameter, selector_names
from kvnode.server.api.http.routes.keys.kv import KeyRoutes, parse_decoded
from kvnode.server.api.http.unimplemented_options import SELECTORS

SETTINGS = HttpSettings()


def delete_tree(name: str) -> object:
    return parse_decoded("DELETE", b"/v1/kv/app/", f"recurse&{name}=1".encode(), b"", SETTINGS)


def test_parameter_must_declare_whether_it_selects() -> None:
    with pytest.raises(TypeError, match="suffix must declare selects"):
        selector_names((Parameter("suffix", "Only keys with this suffix."),))


def test_no_kv_route_has_an_unlisted_selector() -> None:
    for route in KeyRoutes(SETTINGS).routes():
        own = tuple(each for each in route.parameters if each not in BLOCKING)
        assert selector_names(own) <= SELECTORS


@pytest.mark.parametrize("name", sorted(KEY_SELECTORS))
def test_recursive_delete_rejects_a_selector(name: str) -> None:
    with pytest.raises(ApiError):
        delete_tree(name)


def test_recursive_delete_accepts_a_parameter_that_does_not_select() -> None:
    assert isinstance(delete_tree("reverse"), Write)
