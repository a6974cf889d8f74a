"""Reads the credentials of the pod's service account. They are reread for each request."""

import ssl
from collections.abc import Mapping
from pathlib import Path

from kvnode.common.net.addresses import Address
from kvnode.common.tls.ssl_context import describe_error, trusting_context
from kvnode.errors import ApiServerFailed

_FILE_BYTES_MAX = 1 << 20
_NOT_MOUNTED = (
    "give the pod a service account and mount its token (automountServiceAccountToken: true)"
)


def default_api(environ: Mapping[str, str]) -> str:
    """Return the API server's URL from the pod's environment, or else its in-cluster name."""
    host = environ.get("KUBERNETES_SERVICE_HOST", "")
    port = environ.get("KUBERNETES_SERVICE_PORT", "")
    if not host:
        return "https://kubernetes.default.svc"
    number = int(port) if port.isdigit() else 443
    return f"https://{Address(host, number)}"


def tls(folder: str) -> ssl.SSLContext:
    """Return a context that trusts the cluster's CA only.

    Raises:
        ApiServerFailed: It cannot be read.
    """
    path = Path(folder, "ca.crt")
    try:
        return trusting_context(str(path))
    except (OSError, ssl.SSLError) as error:
        raise ApiServerFailed(
            f"{path} cannot be used: {describe_error(error)}: {_NOT_MOUNTED}"
        ) from error


def read(folder: str, name: str) -> str:
    """Return the service account's ``namespace`` or its current ``token``.

    Raises:
        ApiServerFailed: It cannot be read.
    """
    path = Path(folder, name)
    try:
        with path.open("rb") as file:
            text = file.read(_FILE_BYTES_MAX).decode("ascii").strip()
    except (OSError, ValueError) as error:
        raise ApiServerFailed(
            f"{path} cannot be read: {describe_error(error)}: {_NOT_MOUNTED}"
        ) from error
    if not text:
        raise ApiServerFailed(f"{path} is empty: {_NOT_MOUNTED}")
    return text
