"""Creates every ``ssl.SSLContext`` in kvnode, so that all of them verify certificates in the same way.

kvnode accepts the certificates that Go programs (kubectl, Consul, Prometheus) accept:

- Every certificate in the CA file is trusted, even an intermediate without its root.
- Key identifiers and key usage may be missing, as in certificates from ``openssl req -x509`` and some
  Kubernetes providers. Python rejects these by default (``VERIFY_X509_STRICT``).

The chain, validity dates and host names are always verified.
"""

import ssl
from typing import Final

PEM_ADVICE: Final = "use the PEM format, and save the file as UTF-8"


def server_context() -> ssl.SSLContext:
    """Create a server context that has no certificate yet and does not request client certificates."""
    return _configure(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))


def client_context() -> ssl.SSLContext:
    """Create a client context that verifies the chain and host name, but trusts no CA yet."""
    return _configure(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


def trusting_context(ca_file: str = "", *, ca_text: str = "") -> ssl.SSLContext:
    """Create a client context that trusts the CAs in a file or in a PEM string.

    If neither is given, it trusts the system's CAs. Blocks on disk I/O.

    Raises:
        OSError: The file cannot be read.
        ssl.SSLError: The file or string contains no certificate.
    """
    return _configure(ssl.create_default_context(cafile=ca_file or None, cadata=ca_text or None))


def describe_error(error: Exception) -> str:
    """Return a readable description of a file, TLS or connection error."""
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return (error.strerror if isinstance(error, OSError) else "") or str(error)


def _configure(context: ssl.SSLContext) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
