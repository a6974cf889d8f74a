"""Snapshot archives in S3-compatible storage, addressed as ``s3://bucket/path``.

A path that ends with ``/`` is a folder of archives that are named by their time: a save adds one, and a read
takes the newest. The endpoint and the credentials come from the standard variables, such as
``AWS_ENDPOINT_URL``, ``AWS_REGION``, ``AWS_ACCESS_KEY_ID`` and ``AWS_CA_BUNDLE``. Needs the extra ``s3``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import IO, Any, Final

from kvnode.errors import BadRequest, KvnodeError

SCHEME: Final = "s3://"
_PREFIX: Final = "kvnode-"
_FORMAT: Final = _PREFIX + "%Y%m%dT%H%M%SZ.snap"
_is_ours = re.compile(r"kvnode-\d{8}T\d{6}Z\.snap").fullmatch
_CREDENTIALS: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
_DAYS_MAX: Final = 365_000
"""Caps ``--keep-days``, so that the cutoff stays within the range of ``datetime``."""
_PIECE_BYTES: Final = 4 << 20
_MESSAGE: Final = re.compile("<Message>([^<]+)</Message>")
"""The explanation in an S3 error response."""
_CERTIFICATE: Final = re.compile(r"InvalidCertificate\(\s*(\w+)")
"""The reason why the library's TLS stack rejected a certificate."""
_RETRY_S: Final = 60.0
"""A failed request is retried only this long after its first attempt."""


class ObjectStoreFailed(KvnodeError):
    """The storage rejected a request, or cannot be reached."""


class Archives:
    """The archive, or the folder of archives, at an ``s3://`` address."""

    def __init__(self, url: str, timeout_s: float) -> None:
        """Check the address and the environment without connecting.

        Args:
            url: The ``s3://`` address.
            timeout_s: The time limit of each request, including the transfer of its body.

        Raises:
            BadRequest: The address, the credentials, the CA file or the library are missing.
        """
        bucket, _, self._path = url.removeprefix(SCHEME).partition("/")
        if not bucket or not self._path.strip("/"):
            raise BadRequest(f"{url}: expected s3://bucket/file or s3://bucket/folder/")
        if not any(os.environ.get(name) for name in _CREDENTIALS):
            # The library would query the host's metadata service, which takes long to fail if there is
            # none.
            raise BadRequest(f"{url}: no credentials: set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY")
        try:
            import obstore
        except ImportError as error:
            raise BadRequest(
                f"{url}: the library for S3 is missing: pip install obstore"
            ) from error
        self._api: Any = obstore
        self.is_folder = self._path.endswith("/")
        self._url = f"{SCHEME}{bucket}/"
        self._timeout_s = timeout_s
        endpoint = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL", "")
        options: Any = {
            "allow_http": endpoint.startswith("http://"),
            "timeout": timedelta(seconds=timeout_s),
        }
        if ca_file := os.environ.get("AWS_CA_BUNDLE"):
            options["root_certificate"] = _read_ca(ca_file)
        retry_timeout = timedelta(seconds=min(timeout_s, _RETRY_S))
        with self._errors():
            self._store = obstore.store.S3Store(
                bucket,
                disable_bulk_delete=True,  # some providers do not implement DeleteObjects
                client_options=options,
                retry_config={"max_retries": 4, "retry_timeout": retry_timeout},
            )

    def put(self, file: IO[bytes]) -> str:
        """Upload an archive atomically, and return its URL."""
        path = self._path + (datetime.now(UTC).strftime(_FORMAT) if self.is_folder else "")
        with self._errors():
            self._api.put(self._store, path, file)
        return self._url + path

    def get(self, into: IO[bytes]) -> str:
        """Download an archive into a file, and return its URL."""
        path = self._path
        if self.is_folder:
            names = self._names()
            if not names:
                raise BadRequest(f"{self._url}{path}: no archive found")
            path += names[-1]
        with self._errors():
            for piece in self._api.get(self._store, path).stream(_PIECE_BYTES):
                into.write(piece)
        return self._url + path

    def prune(self, saved: str, *, keep: int, days: int) -> list[str]:
        """Delete old archives in the folder, but never ``saved``, and return their URLs.

        After a clock error, other archives may have later names than the one just saved. Objects whose
        names do not follow kvnode's pattern are not touched.

        Args:
            saved: The URL of the archive that was just saved.
            keep: The number of archives to retain, including that one. 0 means no limit.
            days: The maximum age according to an archive's name. 0 means no limit.
        """
        if not keep and not days:
            return []
        assert self.is_folder, "checked by the caller"
        others = [name for name in self._names() if not saved.endswith("/" + name)]
        age = timedelta(days=min(days, _DAYS_MAX))
        limit = (datetime.now(UTC) - age).strftime(_FORMAT) if days else ""
        surplus = len(others) - keep + 1 if keep else 0
        old = [name for position, name in enumerate(others) if position < surplus or name < limit]
        with self._errors():
            for name in old:
                self._api.delete(self._store, self._path + name)
        return [self._url + self._path + name for name in old]

    def _names(self) -> list[str]:
        """Return the names of the folder's archives, the oldest first."""
        from obstore.exceptions import InvalidPathError

        folder = self._path.lstrip("/")
        with self._errors():
            # The library fails a whole listing on one key with an empty segment, "." or "..". A listing
            # with a delimiter hides such keys in subfolders. The others, such as "folder//x", sort before
            # the archives, so a listing that starts at the archives hides those.
            try:
                objects = self._api.list_with_delimiter(self._store, folder)["objects"]
            except InvalidPathError:
                objects = self._api.list(self._store, folder, offset=folder + _PREFIX).collect()
        names = [str(item["path"]).removeprefix(folder) for item in objects]
        return sorted(name for name in names if _is_ours(name))

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Translate the library's exceptions. They repeat the request, never the credentials."""
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise ObjectStoreFailed(
                f"{self._url}{self._path}: {self._explain(str(error))}"
            ) from error

    def _explain(self, details: str) -> str:
        """Return the cause of an error; the library names it only in the lines after its summary."""
        if response := _MESSAGE.search(details):
            return response[1]
        if rejected := _CERTIFICATE.search(details):
            advice = (
                "if a private CA signed it, set AWS_CA_BUNDLE to the CA's PEM file"
                if rejected[1] in ("UnknownIssuer", "BadSignature")
                else "check its validity period, and that it is issued for the host in AWS_ENDPOINT_URL"
            )
            return f"the server's TLS certificate was rejected ({rejected[1]}); {advice}"
        if "TimedOut" in details and "Connect" not in details:
            return f"the request did not finish within {self._timeout_s:g} s; raise --timeout"
        return details.partition("\n")[0].strip()


def _read_ca(file: str) -> bytes:
    """Return the certificates in the file that ``AWS_CA_BUNDLE`` names.

    Raises:
        BadRequest: The file cannot be read, or contains no certificate.
    """
    try:
        content = Path(file).expanduser().read_bytes()
    except OSError as error:
        raise BadRequest(f"AWS_CA_BUNDLE: cannot read {file}: {error.strerror}") from error
    if b"-----BEGIN CERTIFICATE-----" not in content:
        raise BadRequest(f"AWS_CA_BUNDLE: {file} contains no PEM certificate")
    return content
