"""The seed of all random tests. It is fixed, so that a commit always gets the same verdict."""

import os
from typing import Final

BASE_SEED: Final = int(os.environ.get("KVNODE_TEST_SEED", "1"))
"""``make soak`` sets the variable to a new value for each round."""
