"""Adds the client's modules to a distribution, from the repository or from an unpacked sdist."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ClientModules(BuildHookInterface):
    """The build hook that ``pyproject.toml`` configures."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Include the configured modules."""
        root = Path(self.root)
        package = (root if (root / "PKG-INFO").exists() else root.parents[1]) / "kvnode"
        target = "kvnode" if self.target_name == "sdist" else "_kvnode_client/kvnode"
        for module in self.config["modules"]:
            build_data["force_include"][str(package / module)] = f"{target}/{module}"
