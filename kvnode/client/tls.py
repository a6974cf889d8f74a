"""TLS settings of a client."""

import copy
import os
import ssl
import stat
import time
from contextlib import suppress
from dataclasses import dataclass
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
        from kvnode.common.tls.ssl_context import trusting_context

        if self.key_file and not self.cert_file:
            raise BadRequest("a client key requires its certificate")
        try:
            context = trusting_context(self.ca_file)
        except (OSError, ssl.SSLError) as error:
            raise BadRequest(f"{self.ca_file}: no CA certificates: {_describe(error)}") from error
        if self.cert_file:
            try:
                context.load_cert_chain(self.cert_file, self.key_file or None, _no_password)
            except (OSError, ssl.SSLError) as error:
                files = [name for name in (self.cert_file, self.key_file) if name]
                why = f"{', '.join(files)}: no certificate with its key: {_describe(error)}"
                raise BadRequest(why) from error
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


class ReloadingContext:
    """Provides the SSL context for new connections, and reads the files again when they have changed."""

    def __init__(self, tls: ClientTls) -> None:
        """Read the files. Raises like ``ClientTls.context``."""
        self._tls = copy.copy(tls)
        self._paths: list[str] = []
        for field in ("ca_file", "cert_file", "key_file"):
            if name := getattr(tls, field):
                self._paths.append(
                    os.path.abspath(name)
                )  # the application may change its directory
                object.__setattr__(self._tls, field, self._paths[-1])
        self._versions = _versions_of(self._paths)
        self._context = tls.context()
        self._checked_at = time.monotonic()

    def __call__(self) -> ssl.SSLContext:
        """Return the context of the latest files that were complete and matched."""
        now = time.monotonic()
        if now >= self._checked_at + _CHECK_S:
            self._checked_at = now
            versions = _versions_of(self._paths)
            if versions is not None and versions != self._versions:
                with suppress(BadRequest, OSError):  # a rotation may be in progress
                    self._context = self._tls.context()
                    self._versions = versions
        return self._context


def _versions_of(paths: list[str]) -> list[tuple[int, int, int]] | None:
    """Return values that change with the files, or None if one is missing or is a pipe, which would block."""
    try:
        statuses = [os.stat(path) for path in paths]
    except OSError:
        return None
    if not all(stat.S_ISREG(each.st_mode) for each in statuses):
        return None
    return [(each.st_ino, each.st_size, each.st_ctime_ns) for each in statuses]


def _no_password() -> str:
    # Without this, OpenSSL would ask for a passphrase on the terminal.
    raise BadRequest("the client key is encrypted; use one without a passphrase")


def _describe(error: OSError) -> str:
    from kvnode.common.tls.ssl_context import PEM_ADVICE, describe_error

    is_format_error = isinstance(error, ssl.SSLError) and error.reason != "KEY_VALUES_MISMATCH"
    return f"{describe_error(error)}; {PEM_ADVICE}" if is_format_error else describe_error(error)
