"""The JSON types match the documents that mypy cannot check."""

from kvnode.conditions import ActiveCondition
from kvnode.http.routes.operations.pods import as_document
from kvnode.net.documents.pods import ConditionJson, PodJson
from kvnode.replica.pods import UNREACHABLE


def test_pod_has_exactly_the_declared_fields() -> None:
    condition = ActiveCondition("hot", "warning", "rack 7 is hot")
    pod = as_document(UNREACHABLE._replace(conditions=(condition,), disconnected=(), last_backup=0))
    assert list(pod) == list(PodJson.__annotations__)
    assert list(pod["conditions"][0]) == list(ConditionJson.__annotations__)
