"""Fail if this image cannot open the cluster's data. This runs in the image of any release."""

import importlib
import json
import subprocess
import sys

from kvnode import __version__


def image_level() -> int:
    """Return the highest feature level that this image supports."""
    for name in ("kvnode.feature_levels", "kvnode.levels"):  # the second is that of 0.2.0
        try:
            return int(importlib.import_module(name).LEVEL)
        except ImportError:
            continue
    return 0


def main() -> str:
    """Return the reason to stop, or an empty string."""
    command = ["kvnode", "operator", "upgrade", "status", "--output=json"]
    status = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if status.returncode:
        # A rollback or an upgrade may be what repairs the cluster.
        sys.stderr.write("the cluster's feature level is unknown, so it was not checked\n")
        return ""
    level = json.loads(status.stdout)["level"]
    if level <= image_level():
        return ""
    return (
        f"kvnode {__version__} cannot open the data, because feature level {level} is final. "
        "No pod was changed. To go back, restore a snapshot into a new release. "
        "If Helm now reports pending-rollback, roll back to the newer revision."
    )


sys.exit(main() or 0)
