"""TLS for the peer port and the HTTP port, with certificate reloading at run time.

One certificate, one key and one CA file serve the peer port (mTLS: both sides verify against the CA),
the HTTP port and outgoing peer connections.

Modules:

- ``ssl_context``: the settings shared by every ``ssl.SSLContext`` in kvnode, including those for
  external servers.
- ``contexts``: builds contexts from the files and validates them with a trial handshake.
- ``reloader``: rebuilds the contexts when the files change. ``expiry`` warns about their dates.
- ``listener``, ``handshake``, ``transport``: accept and encrypt connections. ``plain`` listens on a port
  without TLS.
- ``names``: matches host names.
- ``authority``: creates CAs and certificates for ``kvnode tls`` and ``kvnode dev --tls``.

Terms:

- *leaf*: the node's own certificate, the first one in ``tls_cert_file``. Intermediates may follow it.
- *trial handshake*: an in-memory handshake of the node with itself. It detects problems that would make
  every peer reject the certificate: a wrong key, a different CA, or no client authentication usage.
- *plain*: a connection that does not start with a TLS handshake.

Invariants:

- A new connection uses the newest valid certificate. Open connections keep theirs and are not closed.
- If changed files fail the trial handshake, the old certificate stays in use, and the failure is logged
  and counted. The same holds if they lose the name that peers verify (``agent.tasks.security``).
- Sessions are not resumed on the peer port, so a CA that is removed from the file is no longer trusted.
- Handshakes in progress are limited in number and duration. At the limit, the oldest one is canceled.
- Only OpenSSL reads the node's private key. Keys and secrets are never logged.

Revocation lists and per-name certificates (SNI) are not supported. Instead of revocation, use
short-lived certificates, which are replaced without a restart.
"""
