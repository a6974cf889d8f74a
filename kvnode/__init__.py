"""kvnode: a replicated, Consul-like key-value store.

Applications may import these modules, which stay backward compatible. All others are private.

- Public names: ``client``, ``errors``, ``embedded``, ``replicated``, ``raftos``, ``testing``,
  ``pytest_plugin``

The private folders are ``server``, ``cli`` and ``common``, which ``ARCHITECTURE.md`` describes.

PYTEST_DONT_REWRITE: otherwise pytest, which loads kvnode's plugin, warns if this package is already imported.
"""

__version__ = "0.11.0-dev"


def _reject_leftover_modules() -> None:
    """Fail in a checkout whose sources are shadowed by the extension modules of an earlier build."""
    import os  # unlike pathlib, it is already loaded

    package = os.path.dirname(__file__)
    root = os.path.dirname(package)
    if not os.path.exists(os.path.join(root, "pyproject.toml")):
        return
    # Every compiled build includes this package. Searching all of them would slow each command.
    with_modules = os.path.join(package, "server", "core", "raft")
    is_compiled = os.path.isdir(with_modules) and any(
        name.endswith(".so") for name in os.listdir(with_modules)
    )
    if is_compiled and not any(
        name.startswith("kvnode-") and name.endswith(".dist-info") for name in os.listdir(root)
    ):
        from shlex import quote

        raise ImportError(
            f"an earlier build left compiled modules in {package}, which shadow the sources. "
            f"To delete them, run: find {quote(package)} -name '*.so' -delete; "
            f"rm -f {quote(root)}/*__mypyc.*.so"
        )


_reject_leftover_modules()
