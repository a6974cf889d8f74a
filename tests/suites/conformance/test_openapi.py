"""Checks every route against the OpenAPI description, with requests that ``schemathesis`` generates.

A 500 must have one of Consul's messages, and never occurs on kvnode's own routes. Every status must be
described, and every JSON response must match its schema.
"""

import os
import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest
import requests
from hypothesis import HealthCheck, Phase, given, settings

from kvnode.common.gocompat.go_text import parse_duration_ns
from kvnode.server.api.http.query_string import parse_query
from tests.support.http.openapi import DOCUMENT, check_json
from tests.support.ports import free_ports
from tests.support.processes import Node
from tests.support.waiting import block_until, fetch

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

EXAMPLES = int(os.environ.get("KVNODE_OPENAPI_EXAMPLES", "12"))
"""Examples per operation. If the number is set explicitly, they vary with ``KVNODE_TEST_SEED``."""
DERANDOMIZE = "KVNODE_OPENAPI_EXAMPLES" not in os.environ
LEFT_OUT = {
    "/v1/agent/leave": "ends the node",
    "/v1/operator/raft/peer": "could end the node",
    "/v1/agent/monitor": "has no end",
    "/v1/watch/{prefix}": "has no end",
}
CONSULS = re.compile(
    "|".join(
        (
            r"No cluster leader",
            r"server overloaded, .*",
            r"No path to datacenter|WAN Federation is disabled",
            r"Network segments are not supported in this version of Consul",
            r'strconv\.Parse(Uint|Int): parsing ".*": (invalid syntax|value out of range)',
            r'invalid session ".*"|missing session',
            r"Missing node registration|Must provide Node",
            r"Missing check '.*' registration",
            r"Check '.*' is in critical state",
            r"Invalid Behavior setting '.*'",
            r"Invalid Session TTL '.*', must be between \[.*=.*\]",
            r"Session TTL '.*' invalid: .*",
            r"failed session lookup: index error: UUID must be 36 characters",
            r"failed to (decompress snapshot|read snapshot file): .*",
            r"there is no other voter to transfer leadership to",
            r'(id|address) ".*" was not found in the Raft configuration',
            r"agent: No node found with name '.*'",
            r"1 error occurred:\n\t\* Failed to join .*",
            r"1 error occurred:\n\t\* .*: (No keyring to modify|Keyring is empty) .*",
            r"Must provide (node|address if SkipNodeUpdate is not set)",
            r"Bad node ID: .*",
            r"Must provide service name( with ID)?|Invalid service address",
            r'check node ".*" does not match node ".*"|ServiceID ".*" does not exist',
            # Consul's message is less clear
            r"failed inserting check: Must provide a check name or id",
            r"Scripts are disabled on this agent from remote calls; .*",
            r"CheckID .* does not have associated TTL",
            r"(Prepared Query lookup failed: )?failed prepared query lookup: .*",
            r"Invalid prepared query: .*|Cannot modify non-existent prepared query: .*",
            r"ID must be empty when creating a new prepared query|Bad limit: .*",
            r"failed compiling template: .*|name '.*' aliases an existing query (name|ID)",
            r"a query template with an empty name already exists|invalid session",
            r"Cannot provide .* filter without .* filter|Invalid (node|service|tag) filter: .*",
        )
    ),
    re.DOTALL,
)
"""The messages for which Consul also returns 500."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start one real node."""
    http, peer = free_ports(2)
    directory = tmp_path_factory.mktemp("described")
    new_node = Node("solo", directory, http, peer, ["--bootstrap-expect=1"])
    new_node.start()
    try:
        block_until(lambda: fetch(f"{new_node.url}/health/ready"))
        yield new_node.url
        assert new_node.is_running, new_node.log.read_text()[-2000:]
        for event in new_node.events():
            assert event.get("event") not in {"http_request_failed", "callback_failed"}, event
    finally:
        new_node.kill()


OPERATIONS = [
    f"{method.upper()} {path}"
    for path, described in DOCUMENT["paths"].items()
    for method in described
    if method != "parameters" and path not in LEFT_OUT
]


@pytest.fixture(scope="module")
def schema() -> Any:
    """Load the schema. The library is imported here because it takes seconds, and quick runs skip these
    tests.
    """
    import schemathesis

    return schemathesis.openapi.from_dict(DOCUMENT)


def bounded(case: Any) -> Any:
    """Limit ``wait``, because a blocking query with an empty or long one would take minutes."""
    sent = requests.Request("GET", "http://node/", params=case.query).prepare()
    values = parse_query(urlsplit(sent.url).query.encode())
    if "index" in values:
        try:
            parse_duration_ns(values.get("wait", [""])[0] or "0")
        except ValueError:
            return case  # the node rejects it
        case.query["wait"] = "10ms"
    return case


def check_response(operation: Any, case: Any, response: Any) -> None:
    status, text = response.status_code, response.content.decode(errors="replace")
    if status >= 500:
        assert operation.path.startswith("/v1/"), (
            f"{status} on one of kvnode's own routes: {text!r}"
        )
        assert status == 500
        assert CONSULS.fullmatch(text), f"500 with a message that Consul does not have: {text!r}"
    described = operation.definition.raw["responses"]
    # A mutated method or path may select a different operation.
    if status in {301, 307, 405} or (status == 404 and not case.path_parameters):
        return
    assert str(status) in described, f"{status} is not described: {text[:200]!r}"
    if status == 200 and response.headers.get("content-type", [""])[0].startswith(
        "application/json"
    ):
        check_json(described["200"], response.request.url, response.json())


# the seed matters only with an explicit number
@pytest.mark.ci_cases(40)
@pytest.mark.filterwarnings("ignore:The --hypothesis-seed=")
@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_matches_its_description(node: str, schema: Any, name: str) -> None:
    from schemathesis.generation import GenerationMode

    method, path = name.split(" ", 1)
    operation = schema[path][method]
    cases = operation.as_strategy(generation_mode=GenerationMode.POSITIVE)
    if operation.query or operation.path_parameters or operation.body:
        cases |= operation.as_strategy(generation_mode=GenerationMode.NEGATIVE)

    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        derandomize=DERANDOMIZE,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=cases)
    def run(case: Any) -> None:
        with requests.Session() as session:
            response = bounded(case).call(
                base_url=node, session=session, timeout=30, allow_redirects=False
            )
        check_response(operation, case, response)

    run()
