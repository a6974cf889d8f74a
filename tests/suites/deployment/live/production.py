"""The production values for the chart of a release."""

import json
from typing import Any

import yaml

from tests.support import released
from tests.support.deployment.charts import ROOT

VALUES = "helm/kvnode/values-production.yaml"


def production_values(version: str) -> Any:
    """Return the production values, without those that a release's chart rejects as unknown."""

    def known(values: Any, schema: Any) -> Any:
        if schema.get("additionalProperties", True):
            return values
        fields = schema["properties"]
        return {key: known(value, fields[key]) for key, value in values.items() if key in fields}

    schema_file = released.tree(version) / "helm/kvnode/values.schema.json"
    return known(yaml.safe_load((ROOT / VALUES).read_text()), json.loads(schema_file.read_text()))
