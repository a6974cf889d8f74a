"""OpenTofu with its state and lock in kvnode."""

import uuid

import pytest

from tests.suites.ecosystem.testbed import PROGRAMS, Testbed, request

pytestmark = pytest.mark.integration

# terraform_data is built in, so no provider is downloaded.
CONFIGURATION = """
resource "terraform_data" "large" {
  input = file("payload")
  provisioner "local-exec" {
    command = "touch started; until [ -e proceed ]; do sleep 0.1; done"
  }
}
output "length" { value = length(terraform_data.large.output) }
"""
PAYLOAD_BYTES = 400_000
"""The state holds the payload twice, so it exceeds the value limit."""


def test_opentofu_keeps_its_lock_and_state_through_a_failover(testbed: Testbed) -> None:
    testbed.use_load_balancer()
    testbed.authorize("tofu")
    testbed.write("backend.tf", testbed.recipe("backend.tf"))
    testbed.write("main.tf", CONFIGURATION)
    testbed.write("payload", "x" * PAYLOAD_BYTES)
    testbed.run("tofu", "init")
    apply = testbed.start("tofu", "apply", "-auto-approve")
    testbed.until((testbed.directory / "started").exists)

    testbed.kill_leader()
    assert "Error acquiring the state lock" in testbed.run("tofu", "plan", code=1)
    testbed.write("proceed", "")
    assert apply.wait(90) == 0, (testbed.directory / "tofu.log").read_text()[-3000:]
    assert len(testbed.api("GET", "/v1/kv/tofu/network/?keys")) > 1, "the state must be split"
    assert testbed.run("tofu", "output", "-raw", "length") == str(PAYLOAD_BYTES)
    testbed.run("tofu", "plan", "-detailed-exitcode")
    assert "tofu/network/.lock" not in testbed.api("GET", "/v1/kv/tofu/?keys")
    assert testbed.denied() == set()


DATA_SOURCE = """
terraform {
  required_providers {
    consul = { source = "registry.terraform.io/hashicorp/consul" }
  }
}
resource "consul_acl_token" "generated" { policies = ["web"] }
data "consul_acl_token_secret_id" "generated" { accessor_id = consul_acl_token.generated.id }
output "secret" { value = nonsensitive(data.consul_acl_token_secret_id.generated.secret_id) }
"""


def test_chosen_secret_and_the_data_sources_secret_both_work(testbed: Testbed) -> None:
    def read_token(secret: str) -> dict:
        url = f"{testbed.node.url}/v1/acl/token/self"
        return request("GET", url, headers={"X-Consul-Token": secret})

    testbed.use_management_token()
    testbed.api("PUT", "/v1/acl/policy", {"Name": "web", "Rules": ""})
    testbed.write("token.tf", testbed.recipe("token.tf"))
    testbed.write("main.tf", DATA_SOURCE)
    testbed.run("tofu", "init", f"-plugin-dir={PROGRAMS}/../plugins")
    first, second = str(uuid.uuid4()), str(uuid.uuid4())
    for secret in (first, second):
        assert secret not in testbed.run(
            "tofu", "apply", "-auto-approve", f"-var=web_secret={secret}"
        )
        assert read_token(secret)["Policies"][0]["Name"] == "web"
        testbed.run("tofu", "plan", "-detailed-exitcode", f"-var=web_secret={secret}")
    with pytest.raises(OSError, match="403"):
        read_token(first)
    generated = testbed.run("tofu", "output", "-raw", "secret")
    assert read_token(generated)["Policies"][0]["Name"] == "web"
