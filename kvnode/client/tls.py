"""TLS settings of a client."""

from __future__ import annotations

import os
import ssl
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from kvnode.errors import BadRequest

_CHECK_S: Final = 1.0
"""The shortest interval between two checks for changed files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The TLS settings for ``https://`` addresses. They have no effect on other addresses."""

    ca_file: str = ""
    """A PEM file with the CAs that the server is verified against. Empty means the system's CAs."""
    cert_file: str = ""
    """A PEM file with the client certificate, for servers that require mutual TLS."""
    key_file: str = ""
    """The client certificate's private key. Empty means that ``cert_file`` contains it."""
    server_name: str = ""
    """The name to verify the server's certificate against. Empty means the host in the address."""
    verify: bool = True
    """Whether to verify the server's certificate. Turn it off only for experiments."""

    def context(self) -> ssl.SSLContext:
        """Read the files and return an SSL context. This does blocking I/O.

        Raises:
            BadRequest: A file cannot be used. The message names it.
        """
        # Imported here, because it is slow and http:// does not need it.
        from kvnode.tls.ssl_context import trusting_context

        if self.key_file and not self.cert_file:
            raise BadRequest("a client key requires its certificate")
        try:
            context = trusting_context(self.ca_file)
        except (OSError, ssl.SSLError) as error:
            raise BadRequest(
                f"{self.ca_file}: no CA certificates: {_describe(error, self.ca_file)}"
            ) from error
        if self.cert_file:
            try:
                context.load_cert_chain(self.cert_file, self.key_file or None, _no_password)
            except (OSError, ssl.SSLError) as error:
                files = [name for name in (self.cert_file, self.key_file) if name]
                why = f"{', '.join(files)}: no certificate with its key: {_describe(error, *files)}"
                raise BadRequest(why) from error
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


class ReloadingContext:
    """Provides the SSL context for new connections, and reads the files again when they have changed."""

    def __init__(self, tls: ClientTls) -> None:
        """Read the files. Raises like ``ClientTls.context``."""
        self._files = [
            name and os.path.abspath(name) for name in (tls.ca_file, tls.cert_file, tls.key_file)
        ]
        ca, cert, key = self._files  # the application may change its directory
        self._tls = replace(tls, ca_file=ca, cert_file=cert, key_file=key)
        self._versions = self._read_versions()
        self._context = tls.context()
        self._checked_at = time.monotonic()

    def __call__(self) -> ssl.SSLContext:
        """Return the context of the latest files that were complete and matched."""
        now = time.monotonic()
        if now >= self._checked_at + _CHECK_S:
            self._checked_at = now
            versions = self._read_versions()
            if versions != self._versions:
                self._versions = versions
                with suppress(
                    BadRequest
                ):  # a rotation is in progress, and will change the files again
                    self._context = self._tls.context()
        return self._context

    def _read_versions(self) -> list[tuple[int, int, int] | None]:
        return [_version_of(name) for name in self._files if name]


def _version_of(path: str) -> tuple[int, int, int] | None:
    """Return values that change with a file's content or permissions, or None if it is missing."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


def _no_password() -> str:
    # Without this, OpenSSL would ask for a passphrase on the terminal.
    raise BadRequest("the client key is encrypted; use one without a passphrase")


def _describe(error: OSError, *files: str) -> str:
    from kvnode.tls.pem import detect_non_pem_format
    from kvnode.tls.ssl_context import describe_error

    if isinstance(error, ssl.SSLError):
        for file in files:
            if file_format := detect_non_pem_format(file):
                return f"{file} is {file_format}, which OpenSSL does not read as PEM"
    return describe_error(error)
