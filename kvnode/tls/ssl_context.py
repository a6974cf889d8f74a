"""Makes every ``ssl.SSLContext`` of kvnode, so that all follow the same rules.

A certificate that Go's programs accept (kubectl, Consul, Prometheus) is accepted here, whichever Python runs:

- Every certificate in the CA file is trusted, also an intermediate one without its root, which Python before
  3.13 requires.
- Key identifiers and key usage may be missing, as in certificates of ``openssl req -x509`` and of some
  Kubernetes providers. Python from 3.13 on refuses these (``VERIFY_X509_STRICT``).

Chain, dates and names are always checked.
"""

from __future__ import annotations

import ssl


def server_context() -> ssl.SSLContext:
    """Make a context for accepted connections, without a certificate; it asks clients for none."""
    return _ruled(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))


def client_context() -> ssl.SSLContext:
    """Make a context for opened connections that checks chain and name, and trusts no CA yet."""
    return _ruled(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


def trusting_context(ca_file: str = "", *, ca_text: str = "") -> ssl.SSLContext:
    """Make a context for opened connections that trusts the CAs of a file, or of a text in PEM.

    Without either it trusts the system's. Blocks.

    Raises:
        OSError: The file cannot be read.
        ssl.SSLError: There is no certificate in it.
    """
    return _ruled(ssl.create_default_context(cafile=ca_file or None, cadata=ca_text or None))


def reason_of(error: Exception) -> str:
    """Return in words why a file cannot be used, or a connection not be made."""
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return (error.strerror if isinstance(error, OSError) else "") or str(error)


def _ruled(context: ssl.SSLContext) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
