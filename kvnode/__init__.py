"""kvnode: a replicated, Consul-like key-value store.

Applications may import these modules, which stay backward compatible. All others are private.

- Public names: ``client``, ``errors``, ``embedded``, ``replicated``, ``raftos``, ``testing``,
  ``pytest_plugin``

The modules form six groups, which ``ARCHITECTURE.md`` describes. No group imports an earlier one.

- Entry points: ``cli``, ``__main__``, ``agent``, ``bench``, ``embedded``, ``replicated``, ``raftos``,
  ``testing``, ``pytest_plugin``
- APIs: ``http``, ``dns``, ``ui``, ``auth``, ``backup``
- Replication and I/O: ``replica``, ``space``, ``transport``, ``disk``, ``discovery``, ``kubernetes``,
  ``ports``
- Core logic: ``raft``, ``store``, ``acl``, ``catalog``
- Libraries: ``client``, ``config``, ``formats``, ``tls``, ``diagnosis``
- Foundations: ``errors``, ``conditions``, ``limits``, ``wire_limits``, ``features``, ``feature_levels``,
  ``scheduling``, ``process``, ``net``, ``text``, ``gocompat``, ``type_shapes``

PYTEST_DONT_REWRITE: otherwise pytest, which loads kvnode's plugin, warns if this package is already imported.
"""

__version__ = "0.10.0-dev"
