"""kvnode: a replicated, Consul-like key-value store.

PYTEST_DONT_REWRITE: otherwise pytest, which loads kvnode's plugin, warns if this package is already imported.
"""

__version__ = "0.8.0-dev"
