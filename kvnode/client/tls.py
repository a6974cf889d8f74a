"""TLS settings of a client."""

from __future__ import annotations

import ssl
from dataclasses import dataclass

from kvnode.errors import BadRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """For addresses that begin with ``https://``; without effect on others."""

    ca_file: str = ""
    """Certificates, PEM, that the server's must lead to. Empty: the system's."""
    cert_file: str = ""
    """Our own certificate, PEM, for servers that ask for one."""
    key_file: str = ""
    """Its key; empty: it is in ``cert_file`` as well."""
    server_name: str = ""
    """Name that the server's certificate must be for. Empty: the host in the address."""
    verify: bool = True
    """False accepts any certificate: for experiments only."""

    def context(self) -> ssl.SSLContext:
        """Read the files. Blocks.

        Raises:
            BadRequest: A file cannot be used; the text names it.
        """
        from kvnode.tls.ssl_context import (
            trusting_context,  # with all of a node's TLS: not for http://
        )

        if self.key_file and not self.cert_file:
            raise BadRequest("a client key needs its certificate as well")
        try:
            context = trusting_context(self.ca_file)
        except (OSError, ssl.SSLError) as error:
            raise BadRequest(
                f"{self.ca_file}: no CA certificates: {_why(error, self.ca_file)}"
            ) from error
        if self.cert_file:
            try:
                context.load_cert_chain(self.cert_file, self.key_file or None, _no_password)
            except (OSError, ssl.SSLError) as error:
                files = [name for name in (self.cert_file, self.key_file) if name]
                why = f"{', '.join(files)}: no certificate with its key: {_why(error, *files)}"
                raise BadRequest(why) from error
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


def _no_password() -> str:
    # Without this, OpenSSL would ask for a passphrase on the terminal.
    raise BadRequest("the client key is encrypted; give one without a pass phrase")


def _why(error: OSError, *files: str) -> str:
    from kvnode.tls.pem import mistaken_form
    from kvnode.tls.ssl_context import reason_of

    if isinstance(error, ssl.SSLError):
        for file in files:
            if form := mistaken_form(file):
                return f"{file} is {form}, which OpenSSL does not read as PEM"
    return reason_of(error)
